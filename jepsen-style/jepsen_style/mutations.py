"""Deliberate bugs that prove the checkers can detect them.

Each one patches a node after it is built and before it runs (see launch.py). As a safeguard, only nodes that use the
kit's own CA can be patched.
"""

import asyncio
import itertools
import os
import subprocess
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import msgspec
from cryptography import x509
from cryptography.x509.oid import NameOID

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.base import Driver, Started, TaskConfig, TaskHandle, TaskNotFoundError
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.fencing import host as watchdog_host
from nomadpy.agent.network.alloc_networks import AllocNetworks, Record
from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.plugins import Plugins
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.feature_state.kv.commands import KVApply
from nomadpy.feature_state.network import node_subnets
from nomadpy.feature_state.warm_runs import WarmRunStart, WorkersReport
from nomadpy.fsm import commands
from nomadpy.fsm.commands import Applied, Command
from nomadpy.models.access.variable import Written
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.consul.kv import SealedOperation
from nomadpy.models.csi.attachment import Attachment
from nomadpy.models.jobs.run_files import TaskOutput
from nomadpy.models.jobs.workers import WorkerUpdate
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.models.scheduling.plan import Plan
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.server import Server
from nomadpy.server.storage.csi import decide, views
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.reads import Reads

KIT_CA = "nomadpy fault-injection kit CA"

SERVER_MUTATIONS = {
    "stale-reads": "serve every read from local state without contacting the leader",
    "drop-acknowledged-write": "acknowledge every 40th variable write without applying it",
    "ignore-check-and-set": "ignore the check-and-set index on variable writes",
    "double-lock": "grant a variable lock that is already held",
    "no-fence": "ignore the lock ID on variable writes",
    "kv-ignore-check-and-set": "ignore the check-and-set index on KV writes",
    "kv-double-lock": "grant a KV lock that another session holds",
    "lose-job": "drop every 10th job shortly after acknowledging it",
    "lost-wake": "make every 4th blocking query miss its change",
    "index-goes-back": "return an outdated index for every 10th blocking query",
    "place-twice": "place every allocation on a second node as well",
    "overcommit": "put every allocation on the first node, whether it fits or not",
    "skip-fsync": "acknowledge writes without fsync; a power failure exposes it",
    "bless-deployment": "report every failed deployment as successful",
    "reuse-subnet": "assign every node the first subnet of the cluster network",
    "csi-skip-detach": "release the CSI volumes of a lost node without detaching them",
    "csi-silent-wait": "give no reason for what a CSI claim is waiting for",
    "ignore-run-key": "start a new warm run for an idempotency key that already has one",
    "swap-response": "record the previous response as the result of every 10th warm run",
}
AGENT_MUTATIONS = {
    "forget-task": "fail to recover tasks after an agent restart",
    "leak-process": "leak a process for every task",
    "leak-dir": "leak allocation directories",
    "leak-group": "leak a cgroup for every allocation",
    "leak-namespace": "leak a network namespace for every allocation",
    "leak-interface": "leak an interface for every allocation",
    "leak-rule": "leak a firewall rule for every allocation",
    "leak-mount": "leak a mount for every allocation",
    "reuse-address": "forget which addresses the node's other allocations have",
    "no-watchdog": "enforce leases only while the agent is running",
    "print-secret": "log the environment of every task",
}
MUTATIONS = SERVER_MUTATIONS | AGENT_MUTATIONS

_DROP_EVERY = 40
_FORGET_EVERY = 10
_SLEEP_EVERY = 4
_BACK_EVERY = 10
_SWAP_EVERY = 10

Propose = Callable[..., Awaitable[Applied]]

log = logs.get(__name__)


def check(name: str, ca_pem: str) -> None:
    """Raise ConfigError if the mutation is unknown, or if `ca_pem` is anything but the kit's CA."""
    if name not in MUTATIONS:
        raise ConfigError(f"unknown mutation {name!r}; choose from: {', '.join(MUTATIONS)}")
    if not _is_kit_ca(ca_pem):
        raise ConfigError(
            f"the mutation {name} deliberately breaks a node, so it requires the fault-injection kit's CA, which this node does not use"
        )


def break_server(server: Server, name: str) -> None:
    """Apply a mutation to a server. Client mutations are ignored."""
    if name not in SERVER_MUTATIONS:
        return
    log.error("THIS SERVER IS BROKEN ON PURPOSE", mutation=name, effect=MUTATIONS[name])
    if name == "stale-reads":
        _replace(server.queries, "consistent", _noop)
    elif name == "skip-fsync":
        # Startup data stays durable, but later writes are not synced.
        for part in ("journal", "snapshots"):
            _replace(getattr(server.raft, part), "_fsync", False)
    elif name == "lost-wake":
        _lose_wakeups(server)
    elif name == "index-goes-back":
        _regress_reads(server)
    elif name == "reuse-subnet":
        _replace(node_subnets, "_free", _first_subnet)
    elif name == "csi-skip-detach":
        _skip_detach()
    elif name == "csi-silent-wait":
        _replace(views, "decide", lambda _snapshot, _row: decide.Step(action="wait"))
    else:
        propose = {
            "drop-acknowledged-write": _drop_writes,
            "ignore-check-and-set": _ignore_check,
            "double-lock": _lock_twice,
            "no-fence": _open_locks,
            "kv-ignore-check-and-set": _kv_ignore_check,
            "kv-double-lock": _kv_lock_twice,
            "lose-job": _lose_jobs,
            "place-twice": _place_twice,
            "overcommit": _overcommit,
            "bless-deployment": _bless,
            "ignore-run-key": _ignore_run_key,
            "swap-response": _swap_responses,
        }[name](server, server.core.propose)
        _replace(server.core, "propose", propose)


def break_agent(drivers: Iterable[Driver], name: str) -> None:
    """Apply a mutation to a client with these drivers. Server mutations are ignored."""
    if name not in AGENT_MUTATIONS:
        return
    log.error("THIS AGENT IS BROKEN ON PURPOSE", mutation=name, effect=MUTATIONS[name])
    if name == "leak-dir":
        _replace(HostDirectories, "remove", _keep)
        return
    if name == "no-watchdog":
        _replace(watchdog_host, "_start", lambda _fd, _root: None)
        return
    if name == "reuse-address":
        _replace(AllocNetworks, "add", _with_own_leases(AllocNetworks.add))
        return
    if name in _LEFT:
        _replace(HostDirectories, "remove", _remove_and_leak(HostDirectories.remove, _LEFT[name]))
        return
    for driver in drivers:
        if name == "forget-task":
            _replace(driver, "recover", _find_nothing)
        else:
            side_effect = {"leak-process": _leave_behind, "print-secret": _print}[name]
            _replace(driver, "start", _start_with_side_effect(driver.start, side_effect))


# -- reads ------------------------------------------------------------------------------------------------------


def _lose_wakeups(server: Server) -> None:
    find, count = server.queries.find, itertools.count(1)

    async def broken(options: Any, watched: Any, read: Any) -> Found:
        if options.min_index and next(count) % _SLEEP_EVERY == 0:
            watched = []
        return await find(options, watched, read)

    _replace(server.queries, "find", broken)


def _regress_reads(server: Server) -> None:
    find, count = server.queries.find, itertools.count(1)

    async def broken(options: Any, watched: Any, read: Any) -> Found:
        result = await find(options, watched, read)
        if options.min_index and next(count) % _BACK_EVERY == 0:
            return msgspec.structs.replace(result, index=max(1, options.min_index - 5))
        return result

    _replace(server.queries, "find", broken)


# -- writes -----------------------------------------------------------------------------------------------------


def _drop_writes(server: Server, propose: Propose) -> Propose:
    count = itertools.count(1)

    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, commands.VariableSet) and next(count) % _DROP_EVERY == 0:
            index = server.raft.last_index + 1
            now_ns = server.core.clock.now_ns()
            value = Written(
                create_index=index, modify_index=index, create_time=now_ns, modify_time=now_ns
            )
            return Applied(index=index, value=msgspec.to_builtins(value))
        return await propose(command, **options)

    return broken


def _ignore_run_key(_: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, WarmRunStart):
            command = msgspec.structs.replace(command, idempotency_key="")
        return await propose(command, **options)

    return broken


def _swap_responses(_: Server, propose: Propose) -> Propose:
    count = itertools.count(1)
    previous: TaskOutput | None = None

    def swapped(update: WorkerUpdate) -> WorkerUpdate:
        nonlocal previous
        if update.outcome is None:
            return update
        if next(count) % _SWAP_EVERY:
            previous = update.outcome.printed
            return update
        outcome = msgspec.structs.replace(update.outcome, printed=previous)
        return msgspec.structs.replace(update, outcome=outcome)

    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, WorkersReport):
            command = msgspec.structs.replace(command, updates=list(map(swapped, command.updates)))
        return await propose(command, **options)

    return broken


def _ignore_check(_: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, commands.VariableSet):
            command = msgspec.structs.replace(command, cas=None)
        return await propose(command, **options)

    return broken


def _lock_twice(server: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, commands.VariableLock):
            before = server.core.snapshot().variable(command.namespace, command.path)
            if before is not None and before.lock is not None and not before.lock.expired:
                await propose(
                    commands.VariableUnlock(
                        namespace=command.namespace,
                        path=command.path,
                        lock_id=before.lock.id,
                        reason="released",
                    )
                )
        return await propose(command, **options)

    return broken


def _kv_ignore_check(_: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, KVApply):
            operations = [
                msgspec.structs.replace(operation, verb="set")
                if operation.verb == "cas"
                else operation
                for operation in command.operations
            ]
            command = msgspec.structs.replace(command, operations=operations)
        return await propose(command, **options)

    return broken


def _kv_lock_twice(_: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, KVApply) and command.operations[0].verb == "lock":
            evict = SealedOperation(verb="delete", key=command.operations[0].key)
            command = msgspec.structs.replace(command, operations=[evict, *command.operations])
        return await propose(command, **options)

    return broken


def _open_locks(server: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, commands.VariableSet):
            before = server.core.snapshot().variable(command.namespace, command.path)
            held = None if before is None else before.lock
            command = msgspec.structs.replace(command, lock_id="" if held is None else held.id)
        return await propose(command, **options)

    return broken


def _first_subnet(_: Reads, config: ClusterNetwork) -> str:
    return f"{config.cidr.partition('/')[0]}/{config.node_prefix}"


def _lose_jobs(_: Server, propose: Propose) -> Propose:
    count = itertools.count(1)

    async def broken(command: Command, **options: Any) -> Applied:
        applied = await propose(command, **options)
        if isinstance(command, commands.JobRegister) and next(count) % _FORGET_EVERY == 0:
            job = command.job
            await propose(
                commands.JobDeregister(namespace=job.namespace, job_id=job.id, purge=True)
            )
        return applied

    return broken


def _place_twice(server: Server, propose: Propose) -> Propose:
    def doubled(plan: Plan) -> Plan:
        snapshot = server.core.snapshot()
        copies: list[Allocation] = []
        for alloc in plan.placements:
            others = [n for n in snapshot.nodes() if n.id != alloc.node_id and n.status == "ready"]
            if others and snapshot.alloc(alloc.id) is None:
                copies.append(
                    msgspec.structs.replace(
                        alloc,
                        id=server.core.entropy.uuid(),
                        node_id=others[0].id,
                        node_name=others[0].name,
                    )
                )
        return msgspec.structs.replace(plan, placements=[*plan.placements, *copies])

    return _with_plans(propose, doubled)


def _overcommit(server: Server, propose: Propose) -> Propose:
    def crowded(plan: Plan) -> Plan:
        snapshot = server.core.snapshot()
        first = next(node for node in snapshot.nodes() if node.status == "ready")
        moved = [
            msgspec.structs.replace(alloc, node_id=first.id, node_name=first.name)
            if snapshot.alloc(alloc.id) is None
            else alloc
            for alloc in plan.placements
        ]
        return msgspec.structs.replace(plan, placements=moved)

    return _with_plans(propose, crowded)


def _with_plans(propose: Propose, change: Callable[[Plan], Plan]) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, commands.PlanResults):
            plans = [change(plan) for plan in command.plans]
            command = msgspec.structs.replace(command, plans=plans)
        return await propose(command, **options)

    return broken


def _skip_detach() -> None:
    correct = decide.decide

    def broken(snapshot: Snapshot, row: Attachment) -> decide.Step:
        node = snapshot.node(row.node_id)
        if row.state == "waiting" or node is None or node.status != "down":
            return correct(snapshot, row)
        released = decide.detached(msgspec.structs.replace(row, claims=()))
        return decide.Step(action="write", row=released)

    _replace(decide, "decide", broken)


def _bless(_: Server, propose: Propose) -> Propose:
    async def broken(command: Command, **options: Any) -> Applied:
        if isinstance(command, commands.DeploymentUpdate) and command.status == "failed":
            command = msgspec.structs.replace(command, status="successful")
        return await propose(command, **options)

    return broken


# -- agents -----------------------------------------------------------------------------------------------------


async def _find_nothing(handle: TaskHandle, _: TaskConfig) -> None:
    raise TaskNotFoundError(f"task {handle.task_id} was deliberately not recovered")


async def _keep(_self: HostDirectories, _alloc_id: str) -> None:
    return


def _with_own_leases(
    add: Callable[[AllocNetworks, Record, int], Record],
) -> Callable[[AllocNetworks, Record, int], Record]:
    def broken(self: AllocNetworks, record: Record, step: int) -> Record:
        assert record.chain is not None
        record.chain["plugins"][0]["ipam"]["dataDir"] = self.folder(record.container)
        return add(self, record, step)

    return broken


def _remove_and_leak(
    remove: Callable[[HostDirectories, str], Awaitable[None]], leave: Callable[[str, str], None]
) -> Callable[[HostDirectories, str], Awaitable[None]]:
    async def broken(self: HostDirectories, alloc_id: str) -> None:
        await remove(self, alloc_id)
        await asyncio.to_thread(leave, alloc_id, self.root(alloc_id))
        # The kit uses this to find other leftovers during cleanup.
        await asyncio.to_thread(os.makedirs, self.root(alloc_id), exist_ok=True)

    return broken


def _leak_cgroup(alloc_id: str, _root: str) -> None:
    for directory in cgroups.task_folders(
        cgroups.detect(), cgroups.DEFAULT_PARENT, f"{alloc_id}.left.1.scope"
    ):
        os.makedirs(directory, exist_ok=True)


def _leak_namespace(alloc_id: str, _root: str) -> None:
    run_dir = NetworkSettings().run_dir
    networks = AllocNetworks(run_dir, Plugins([]), Firewall(run_dir), SystemClock())
    record = Record(container=alloc_id)
    networks.note(record)
    networks.create(record)


def _leak_interface(alloc_id: str, _root: str) -> None:
    # Simulate a veth pair whose peer has left its namespace.
    name = f"veth{alloc_id[:8]}"
    _run("ip", "link", "add", name, "type", "veth", "peer", "name", f"x{alloc_id[:8]}")


def _leak_rule(alloc_id: str, _root: str) -> None:
    comment = ("-m", "comment", "--comment", alloc_id)
    _run("iptables", "-w", "-A", "FORWARD", *comment, "-j", "ACCEPT")


def _leak_mount(_alloc_id: str, root: str) -> None:
    os.makedirs(f"{root}.left", exist_ok=True)
    _run("mount", "-t", "tmpfs", "tmpfs", f"{root}.left")


def _run(*words: str) -> None:
    subprocess.run(words, check=False, capture_output=True, timeout=20)


_LEFT: dict[str, Callable[[str, str], None]] = {
    "leak-group": _leak_cgroup,
    "leak-namespace": _leak_namespace,
    "leak-interface": _leak_interface,
    "leak-rule": _leak_rule,
    "leak-mount": _leak_mount,
}


def _start_with_side_effect(
    start: Callable[[TaskConfig], Awaitable[Started]], side_effect: Callable[[TaskConfig], None]
) -> Callable[[TaskConfig], Awaitable[Started]]:
    async def broken(task: TaskConfig) -> Started:
        side_effect(task)
        return await start(task)

    return broken


def _leave_behind(task: TaskConfig) -> None:
    subprocess.Popen(
        ["/bin/sleep", "3600"],
        cwd=task.paths.alloc,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
        env={"PATH": os.defpath},
    )


def _print(task: TaskConfig) -> None:
    log.info("task starts", task=task.id, env=dict(task.env))


# -- the guard --------------------------------------------------------------------------------------------------


def _replace(owner: object, method: str, by: object) -> None:
    setattr(owner, method, by)


async def _noop() -> None:
    return


def _is_kit_ca(ca_pem: str) -> bool:
    try:
        ca_certs = x509.load_pem_x509_certificates(ca_pem.encode())
    except ValueError:
        return False
    names = [
        attribute.value
        for ca_cert in ca_certs
        for attribute in ca_cert.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    ]
    return names == [KIT_CA]
