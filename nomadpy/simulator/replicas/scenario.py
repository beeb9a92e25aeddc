"""Run one seed in which a database with two replicated volumes is moved, and fails over, under faults.

Invariants: there is one writer; its volumes are from one moment; only a recovery loses writes; and the newest whole copy
is never deleted. Afterward, there must be exactly one current replica, and deleting the volumes must delete it.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import msgspec

from nomadpy.feature_state.volume_operations.volume_replicas import VOLUME_REPLICAS
from nomadpy.models import calls
from nomadpy.models.nodes.host_volume import FILE_SYSTEM, WRITER, HostVolume, HostVolumeCapability
from nomadpy.models.nodes.volume_replica import MIN_INTERVAL, ReplicationPolicy
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import host_volumes, jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.csi.scenario import database_job
from nomadpy.simulator.invariants import ViolationError, Watch, until
from nomadpy.simulator.real_agents.faults import AgentFaults
from nomadpy.simulator.replicas.hosts import Disks, ReplicaHost
from nomadpy.simulator.scenario import FORM_S, Verdict
from nomadpy.state.engine.snapshot import Snapshot

FAILOVER = ReplicationPolicy(interval=MIN_INTERVAL, failover_max_age=10 * MIN_INTERVAL)
_NAMES = ("data", "wal")
_SETTLE_S = 600.0


def run_replica_seed(
    seed: int, *, servers: int = 3, clients: int | None = None, trouble_s: float | None = None
) -> Verdict:
    """Run one seed and return its result."""
    return virtual.run(
        lambda: ReplicatedDatabase(seed, servers, clients or 3).run(trouble_s or 400.0)
    )


class ReplicatedDatabase:
    """A cluster with the database. `losses` counts the recoveries that discarded writes."""

    def __init__(self, seed: int, servers: int, clients: int) -> None:
        self._rng = SeededEntropy(f"{seed}-replicas")
        self.disks = Disks(SeededEntropy(f"{seed}-disks"), [])
        self.cluster = SimCluster(
            seed,
            servers=servers,
            clients=clients,
            wire=self._attach,
            make_client=lambda cluster, number: ReplicaHost(cluster, number, self.disks),
        )
        self.last_write = self.losses = 0
        self._watch = Watch(self.cluster, updates=False)
        self._recovered: set[str] = set()
        self._state: Snapshot | None = None

    def _attach(self, server: SimServer) -> None:
        self._watch.attach(server)

    @property
    def state(self) -> Snapshot:
        """The state of the latest leader."""
        if (leader := self.cluster.leader()) and leader.process:
            self._state = leader.process.store.snapshot()
        assert self._state is not None
        return self._state

    @property
    def volumes(self) -> list[HostVolume]:
        """The volumes, by name."""
        return sorted(self.state.host_volumes(), key=lambda volume: volume.name)

    @contextlib.asynccontextmanager
    async def running(self, policy: ReplicationPolicy | None) -> AsyncIterator[ReplicatedDatabase]:
        """Start the cluster and the database, and check the invariants. Raises ViolationError."""
        try:
            for host in self.disks.hosts:
                host.calm_down()
            await self.cluster.start()
            await until(lambda: "" if self.cluster.leader() else "no leader", FORM_S, "a leader")
            await self.until(
                lambda: (
                    sum(node.status == "ready" for node in self.state.nodes())
                    == len(self.disks.hosts)
                ),
                "the nodes",
            )
            await self._create(policy)
            self.cluster.tasks.start(self._observe(), name="replica-invariants")
            await self.until_writing()
            yield self
            self._raise_violations()
        finally:
            await self.cluster.close()

    async def run(self, trouble_s: float) -> Verdict:
        """Run the seed."""
        verdict = Verdict(seed=self.cluster.seed)
        faults = _Faults(self.cluster, SeededEntropy(f"{self.cluster.seed}-faults"))
        try:
            async with self.running(FAILOVER):
                await self.until_protected()
                stop = asyncio.Event()
                async with asyncio.TaskGroup() as group:
                    group.create_task(faults.run(stop), name="faults")
                    group.create_task(self._operate(stop, verdict), name="operator")
                    await asyncio.sleep(trouble_s)
                    stop.set()
                await faults.heal()
                await self.until_protected()
                await self.delete()
                await self.until(self.is_clean, "the replicas to be deleted")
        except (ViolationError, AssertionError) as error:
            verdict.violation = str(error) or type(error).__name__
        verdict.seconds, verdict.entries = asyncio.get_running_loop().time(), self._watch.entries
        verdict.faults = faults.done + ["failover"] * self.losses
        return verdict

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> R:
        """Send a user's request."""
        return await self.cluster.request(self._rng, method, request, within_s=30.0)

    async def until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition. Raises ViolationError."""

        def problem() -> str:
            self._raise_violations()
            return "" if condition() else str([volume.operation for volume in self.volumes[:1]])

        await until(problem, _SETTLE_S, what)

    async def until_writing(self) -> None:
        """Wait for operations to finish, and for another write."""
        await self.until(
            lambda: not any(volume.is_busy for volume in self.volumes), "the operation"
        )
        before = self.last_write
        await self.until(lambda: self.last_write > before, "the database to write")

    async def until_protected(self) -> None:
        """Wait until exactly one other host that is up has a replica, which contains the writes so far."""
        await self.until_writing()
        written = self.last_write

        def is_protected() -> bool:
            holders = [host for host in self.disks.hosts if host.alive and host.replicas]
            if len(holders) != 1 or holders[0].held:
                return False
            rows = self.state.rows(VOLUME_REPLICAS)
            return all(
                (stored := holders[0].replicas.get(volume.id))
                and stored.last_write >= written
                and (row := rows.get((volume.id, holders[0].node_id)))
                and row.generation == stored.generation
                for volume in self.volumes
            )

        await self.until(is_protected, "one current replica")

    async def delete(self) -> None:
        """Stop the database and delete its volumes."""
        await self.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await self.until(
            lambda: all(
                alloc.client_status not in ("pending", "running") for alloc in self.state.allocs()
            ),
            "the database to stop",
        )
        for volume in self.volumes:
            self.disks.deleted.add(volume.id)
            await self.call(host_volumes.DELETE, calls.Write(id=volume.id))

    def is_clean(self) -> bool:
        """Whether no replica or record of one is left."""
        return not (
            len(self.state.rows(VOLUME_REPLICAS)) or any(host.replicas for host in self.disks.hosts)
        )

    async def _create(self, policy: ReplicationPolicy | None) -> None:
        for name in _NAMES:
            volume = HostVolume(
                name=name,
                plugin_id="mkdir",
                node_id=self.disks.hosts[0].node_id,
                requested_capabilities=[
                    HostVolumeCapability(access_mode=WRITER, attachment_mode=FILE_SYSTEM)
                ],
                replication=policy,
            )
            await self.call(host_volumes.CREATE, calls.HostVolumeWrite(volume=volume))
        await self.call(jobs.REGISTER, calls.JobWrite(job=_job()))

    async def _operate(self, stop: asyncio.Event, verdict: Verdict) -> None:
        """Move, recover and cancel at random, but never claim that a host is off."""
        while not stop.is_set():
            await asyncio.sleep(self._rng.uniform(10.0, 70.0))
            request = calls.Write(id=self._rng.choice(self.volumes).id)
            is_ready = self.volumes[0].state == "ready"
            with contextlib.suppress(NomadError, TimeoutError):
                await self.call(host_volumes.MOVE if is_ready else host_volumes.RECOVER, request)
                verdict.acknowledged += 1
                if self._rng.uniform(0, 1) < 0.4:
                    await asyncio.sleep(self._rng.uniform(0.0, 12.0))
                    await self.call(host_volumes.CANCEL, request)

    async def _observe(self) -> None:
        while not self.disks.violations:
            await asyncio.sleep(0.25)
            for operation in (volume.operation for volume in self.volumes):
                if operation and operation.kind != "move" and operation.generation:
                    self._recovered.add(operation.generation.id)
            writers = [host for host in self.disks.hosts if host.running]
            if len(writers) > 1:
                self.disks.violations.append(f"two writers, on {[host.name for host in writers]}")
            elif writers and (violation := self._write(writers[0])):
                self.disks.violations.append(f"the database on {writers[0].name} {violation}")

    def _write(self, host: ReplicaHost) -> str:
        directories = list(host.held.values())
        if len(directories) < len(_NAMES):
            return "runs without a volume"
        if len({directory.last_write for directory in directories}) > 1:
            return "has volumes from different moments"
        if directories[0].last_write != self.last_write:
            promoted = directories[0].promoted
            if promoted is None or promoted[0].id not in self._recovered:
                return "lost writes without a recovery"
            self.losses += 1
        self.last_write += 1
        for directory in directories:
            directory.last_write = self.last_write
        return ""

    def _raise_violations(self) -> None:
        for violation in (*self.disks.violations, *self._watch.violations, *self.cluster.broken):
            raise ViolationError(violation)


class _Faults(AgentFaults):
    """Host faults that often outlast the lease, while leaders change."""

    async def run(self, stop: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_servers(stop), name="server-faults")
            group.create_task(self._run_agents(stop), name="agent-faults")

    async def _run_servers(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await asyncio.sleep(self._entropy.choice((10.0, 40.0, 150.0)))
            self.done.append(
                self._entropy.choice(("kill-leader", "transfer-leadership", "power-all-servers"))
            )
            await self._inject(self.done[-1])

    async def _run_agents(self, stop: asyncio.Event) -> None:
        entropy, cluster = self._entropy, self._cluster
        while not stop.is_set():
            await asyncio.sleep(entropy.uniform(5.0, 60.0))
            kind = entropy.choice(
                ("cut-agent", "cut-agent-and-leader", "kill-agent", "power-agent")
            )
            client = entropy.choice(
                [*cluster.clients, *(host for host in cluster.clients if host.running)]
            )
            self.done.append(kind)
            if kind.startswith("cut-"):
                leader = cluster.leader()
                side = [client.name, *([leader.name] if leader and kind.endswith("leader") else [])]
                cluster.network.partition(
                    side, [host for host in self._hosts() if host not in side]
                )
            else:
                await client.crash(power=kind == "power-agent")
            await asyncio.sleep(entropy.choice((5.0, entropy.uniform(70.0, 90.0), 150.0)))
            cluster.network.heal()
            client.start()


def _job() -> dict[str, Any]:
    job = database_job("db")
    group = job["TaskGroups"][0]
    group["Volumes"] = {name: {"Type": "host", "Source": name} for name in _NAMES}
    # A mount would need a real directory.
    del group["Tasks"][0]["VolumeMounts"]
    return job
