"""Run one seed: start a cluster, send requests, inject faults, heal them, and check the result."""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.fsm.formats import LOWEST, OWN, PREVIOUS
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.faults import Faults
from nomadpy.simulator.invariants import (
    ViolationError,
    Watch,
    check_final,
    check_promises,
    unsettled,
    until,
)
from nomadpy.simulator.real_agents.faults import AgentFaults
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.real_agents.jobs import TaskUser
from nomadpy.simulator.real_agents.watch import AgentWatch
from nomadpy.simulator.workloads.frameworks import FrameworkWorkload
from nomadpy.simulator.workloads.job_dependencies import GraphUser, GraphWatch
from nomadpy.simulator.workloads.job_health import HealthReceiver
from nomadpy.simulator.workloads.jobs import Promise, User
from nomadpy.simulator.workloads.kv import KVWorkload
from nomadpy.simulator.workloads.port_claims import ClaimUsers
from nomadpy.simulator.workloads.preemption import (
    JOBS,
    PreemptionUser,
    configure,
    preempted,
    waits_for_nothing,
)
from nomadpy.simulator.workloads.quotas import QuotaUser
from nomadpy.simulator.workloads.releases import ReleaseWorkload
from nomadpy.simulator.workloads.runs import RunWorkload
from nomadpy.simulator.workloads.subnets import SubnetUsers
from nomadpy.simulator.workloads.updates import UpdateUser
from nomadpy.simulator.workloads.virtual_addresses import VirtualAddressUsers
from nomadpy.simulator.workloads.volumes import VolumeUser, check_volumes
from nomadpy.simulator.workloads.warm_runs import WarmRunWorkload

FORM_S = 60.0
SETTLE_S = 240.0
LATE_S = 15.0
WOKEN_S = 5.0
OLD = (LOWEST, PREVIOUS)


class Verdict(msgspec.Struct, kw_only=True):
    """One seed's result. `violation` is "" if every check passed.

    `settled_s` is the virtual time from the end of the faults until every job reached its desired state.
    """

    seed: int
    violation: str = ""
    entries: int = 0
    acknowledged: int = 0
    faults: list[str] = []
    evicted: int = 0
    restores: int = 0
    seconds: float = 0.0
    settled_s: float = 0.0


def run_seed(
    seed: int,
    *,
    servers: int = 3,
    clients: int | None = None,
    trouble_s: float | None = None,
    lying_disks: bool = False,
    crowded: bool = False,
    updates: bool = False,
    real_agents: bool = False,
    graphs: bool = False,
    frameworks: bool = False,
    planners: bool = False,
    claims: bool = False,
    kv: bool = False,
    subnets: bool = False,
    runs: bool = False,
    releases: bool = False,
    wire: Callable[[SimServer], None] | None = None,
) -> Verdict:
    """Run one seed and return its result. The same arguments always give the same result.

    Every third seed starts with servers on an earlier version, which are upgraded, downgraded and finalized during the
    run.

    - clients, trouble_s: default to 5 and 45, or to 4 and 30 with real agents, which are slower.
    - crowded: jobs of all types and priorities preempt each other (workloads/preemption.py).
    - updates: failing versions, canaries and rollbacks (workloads/updates.py).
    - real_agents: run the real client, with tasks that fail and hang (real_agents/). Incompatible with `crowded`.
    - graphs: add job dependencies and queued dispatches (workloads/job_dependencies.py).
    - frameworks: add frameworks that launch tasks on offers (workloads/frameworks.py).
    - planners: followers plan too. Slow passes and small batches make evaluations queue up and faults hit mid-pass.
    - claims: add tenants that compete for ports and host names (workloads/port_claims.py).
    - kv: add KV transactions and locks (workloads/kv.py).
    - subnets: add hosts that join and leave the cluster network, and services with virtual addresses.
    - runs: add a caller that submits, cancels and retries runs (workloads/runs.py). On real agents, warm workers execute them.
    - releases: add a user who deploys, rolls back and scales a stack (workloads/releases.py).
    """

    async def main() -> Verdict:
        return await _run(
            seed,
            servers=servers,
            clients=clients or (4 if real_agents else 5),
            fault_s=trouble_s or (30.0 if real_agents else 45.0),
            lying_disks=lying_disks,
            crowded=crowded,
            updates=updates,
            real_agents=real_agents,
            graphs=graphs,
            frameworks=frameworks,
            planners=planners,
            claims=claims,
            kv=kv,
            subnets=subnets,
            runs=runs,
            releases=releases,
            wire=wire,
        )

    return virtual.run(main)


async def _run(
    seed: int,
    *,
    servers: int,
    clients: int,
    fault_s: float,
    lying_disks: bool,
    crowded: bool,
    updates: bool,
    real_agents: bool,
    graphs: bool,
    frameworks: bool,
    planners: bool,
    claims: bool,
    kv: bool,
    subnets: bool,
    runs: bool,
    releases: bool,
    wire: Callable[[SimServer], None] | None,
) -> Verdict:
    watches: list[Watch] = []

    def attach(server: SimServer) -> None:
        watches[0].attach(server)
        health.attach(server)
        if keys is not None:
            keys.attach(server)
        if virtual is not None:
            virtual.attach(server)
        if caller is not None:
            caller.attach(server)
        if deployer is not None:
            deployer.attach(server)
        if wire is not None:
            wire(server)

    cluster = SimCluster(
        seed,
        servers=servers,
        clients=clients,
        lying_disks=lying_disks,
        planners=planners,
        formats=OLD if seed % 3 == 0 else OWN,
        wire=attach,
        make_client=RealClient if real_agents else None,
    )
    health = HealthReceiver(cluster, SeededEntropy(f"{seed}-health"))
    watch = Watch(cluster, updates=updates)
    watches.append(watch)
    keys = KVWorkload(cluster, seed, watch.violations) if kv else None
    make_caller = WarmRunWorkload if real_agents else RunWorkload
    caller = make_caller(cluster, seed, watch.violations) if runs else None
    deployer = ReleaseWorkload(cluster, seed, watch.violations) if releases else None
    agents = AgentWatch(cluster) if real_agents else None
    faults = (AgentFaults if real_agents else Faults)(cluster, SeededEntropy(f"{seed}-faults"))
    make, count = (PreemptionUser, len(JOBS)) if crowded else (TaskUser if real_agents else User, 5)
    if updates:
        make = UpdateUser
    users = [make(cluster, n, SeededEntropy(f"{seed}-user-{n}")) for n in range(count)]
    volumes = VolumeUser(cluster, SeededEntropy(f"{seed}-volumes")) if crowded else None
    operator = QuotaUser(cluster, SeededEntropy(f"{seed}-quotas")) if crowded else None
    dependents = GraphUser(cluster, SeededEntropy(f"{seed}-graphs")) if graphs else None
    if dependents is not None:
        watch.graphs = GraphWatch(dependents.graph)
    offered = watch.frameworks = FrameworkWorkload(cluster, seed) if frameworks else None
    tenants = ClaimUsers(cluster, SeededEntropy(f"{seed}-claims")) if claims else None
    watch.claims = claims
    hosts = SubnetUsers(cluster, SeededEntropy(f"{seed}-subnets")) if subnets else None
    virtual = None
    if subnets:
        virtual = VirtualAddressUsers(cluster, SeededEntropy(f"{seed}-virtual"), watch.violations)
    promises = [user.promise for user in users]
    verdict = Verdict(seed=seed)
    loop = asyncio.get_running_loop()
    try:
        await cluster.start()
        await until(lambda: _formed(cluster), FORM_S, "the cluster to form")
        if crowded:
            await configure(cluster)
        stop = asyncio.Event()
        if offered is not None:
            offered.start(stop)
        if agents is not None:
            cluster.tasks.start(agents.run(), name="agent-watch")
        async with asyncio.TaskGroup() as group:
            for user in users:
                group.create_task(user.run(stop), name=user.promise.job_id)
            group.create_task(faults.run(stop), name="faults")
            if volumes is not None:
                group.create_task(volumes.run(stop), name="volumes")
            if operator is not None:
                group.create_task(operator.run(stop), name="quotas")
            if dependents is not None:
                group.create_task(dependents.run(stop), name="graphs")
            if tenants is not None:
                group.create_task(tenants.run(stop), name="claims")
            if hosts is not None:
                group.create_task(hosts.run(stop), name="subnets")
            if virtual is not None:
                group.create_task(virtual.run(stop), name="virtual-addresses")
            if keys is not None:
                group.create_task(keys.run(stop), name="kv")
            if caller is not None:
                group.create_task(caller.run(stop), name="runs")
            if deployer is not None:
                group.create_task(deployer.run(stop), name="releases")
            await asyncio.sleep(fault_s)
            stop.set()
        await faults.heal()
        health.reliable = True
        healed_s = asyncio.get_running_loop().time()
        await until(
            lambda: "" if cluster.leader() else "no leader", FORM_S, "a leader after healing"
        )
        if faults.unanswered_restore:
            # The restore can still take effect, but only within this time.
            await asyncio.sleep(LATE_S)
        await _check_durability(cluster, promises, watch)
        await _undrain(faults)
        if offered is not None:
            restored_at = max(watch.restores, default=0)
            await until(
                lambda: offered.unsettled(restored_at), SETTLE_S, "the tasks of frameworks to end"
            )
        if volumes is not None and not watch.restores:
            await volumes.settle()
        if tenants is not None:
            await tenants.stop_jobs()
        if hosts is not None:
            watch.violations += filter(None, [hosts.violation])
            watch.raise_any()
            await hosts.remove_nodes()
        if keys is not None:
            await until(keys.unsettled, SETTLE_S, "abandoned sessions to expire")
        if operator is not None:
            await operator.settle()
        if dependents is not None:
            await dependents.settle()
        if updates:
            await asyncio.gather(*(user.finish() for user in users if isinstance(user, UpdateUser)))
            watch.raise_any()
        for user in users:
            await user.settle()
        if dependents is not None:
            watch.raise_any()
            await until(dependents.unsettled, SETTLE_S, "every job to run that can")
        if caller is not None:
            await caller.settle()
            watch.raise_any()
            restored_at = max(watch.restores, default=0)
            await until(lambda: caller.unsettled(restored_at), SETTLE_S, "every run to finish")
        await until(lambda: unsettled(cluster, promises), SETTLE_S, "the cluster to settle")
        verdict.settled_s = asyncio.get_running_loop().time() - healed_s
        if deployer is not None:
            watch.raise_any()
            await deployer.settle()
        await until(
            lambda: health.unsettled() or unsettled(cluster, promises),
            SETTLE_S,
            "job health to be recorded and delivered",
        )
        watch.raise_any()
        check_final(cluster, promises, watch.restores)
        if agents is not None:
            await agents.settle(restored=bool(watch.restores))
        process = cluster.live()[0].process
        assert process is not None
        verdict.evicted = preempted(process.store.snapshot())
        if crowded:
            check_volumes(cluster, process.store.snapshot(), restored=bool(watch.restores))
            core = process.server.core
            # Work triggered by the last allocation's exit may still be in progress.
            await until(
                lambda: waits_for_nothing(core.snapshot(), promises, core.clock.now_ns()),
                WOKEN_S,
                "who waits for room to be given what there is",
            )
    except (ViolationError, AssertionError) as error:
        verdict.violation = str(error) or type(error).__name__
    finally:
        verdict.seconds = loop.time()
        await cluster.close()
    first = [*watch.violations, *(agents.violations if agents else []), *cluster.broken]
    if first:
        # An earlier violation explains why the final check failed.
        verdict.violation = first[0]
    verdict.entries = watch.entries
    verdict.acknowledged = sum(p.acknowledged for p in promises) + (
        offered.launched if offered else 0
    )
    verdict.faults = faults.done
    verdict.restores = len(watch.restores)
    return verdict


def _formed(cluster: SimCluster) -> str:
    leader = cluster.leader()
    if leader is None or leader.process is None:
        return "no leader"
    ready = sum(n.status == "ready" for n in leader.process.store.snapshot().nodes())
    return "" if ready == len(cluster.clients) else f"{ready} nodes ready"


async def _check_durability(cluster: SimCluster, promises: list[Promise], watch: Watch) -> None:
    """Check that writes acknowledged during the faults survived, before anything new is written."""

    async def poll() -> str:
        leader = cluster.leader()
        if leader is None or leader.process is None:
            return "no leader"
        try:
            await leader.process.server.queries.consistent()
        except NomadError as error:
            return error.message
        check_promises(leader.process.store.snapshot(), promises, watch.restores)
        return ""

    deadline = asyncio.get_running_loop().time() + FORM_S
    while reason := await poll():
        if asyncio.get_running_loop().time() > deadline:
            raise ViolationError(
                f"waited {FORM_S:g} virtual seconds for a consistent read: {reason}"
            )
        await asyncio.sleep(0.25)


async def _undrain(faults: Faults) -> None:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + FORM_S
    while reason := await faults.undrain():
        if loop.time() > deadline:
            raise ViolationError(f"waited {FORM_S:g} virtual seconds for drains to end: {reason}")
        await asyncio.sleep(0.25)
