"""Run one seed in which databases on single-writer CSI volumes are updated and moved under faults.

Invariants: no volume is attached to two hosts or has two writers, no task runs without its mount, and every claim that is
not granted has a stated reason. After the faults, every database must run again, and then release everything.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.models import calls
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.csi.volume import CSIVolume, CSIVolumeCapability
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import csi, jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND
from nomadpy.server.storage.csi.views import attachment_status
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.csi.storage import BLOCK, SHARED, CSIClient, Storage
from nomadpy.simulator.invariants import ViolationError, Watch, until
from nomadpy.simulator.real_agents.faults import AgentFaults
from nomadpy.simulator.scenario import FORM_S, LATE_S, SETTLE_S, Verdict
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CSI_ATTACHMENTS

CALL_TIMEOUT_S = 5.0
WRITER = CSIVolumeCapability(access_mode="single-node-writer", attachment_mode="file-system")
DATABASES = {"db-0": BLOCK, "db-1": BLOCK, "db-2": SHARED}
"""Each job has a volume with the same name, from this plugin."""
_RESTARTS = {"Attempts": 20, "Interval": 60 * SECOND, "Delay": SECOND, "Mode": "delay"}


def plugin_job(plugin_id: str) -> dict[str, Any]:
    """Return a system job with a monolith plugin."""
    task = _task(plugin_id) | {"CSIPluginConfig": {"ID": plugin_id, "Type": "monolith"}}
    group = {"Name": "plugin", "RestartPolicy": _RESTARTS, "Tasks": [task]}
    return {"ID": plugin_id, "Type": "system", "TaskGroups": [group]}


def database_job(name: str, version: int = 0, **volume: Any) -> dict[str, Any]:
    """Return a service that writes to the volume with its name. volume: changes to the `volume` block."""
    request = {
        "Type": "csi",
        "Source": name,
        "AccessMode": WRITER.access_mode,
        "AttachmentMode": WRITER.attachment_mode,
        **volume,
    }
    task = _task("db") | {
        "Env": {"VERSION": str(version)},
        "VolumeMounts": [{"Volume": "data", "Destination": "data"}],
    }
    group = {
        "Name": "db",
        "Volumes": {"data": request},
        "RestartPolicy": _RESTARTS,
        "ReschedulePolicy": {"Unlimited": True, "Delay": 5 * SECOND, "DelayFunction": "constant"},
        "Update": {"MaxParallel": 0},
        "Tasks": [task],
    }
    return {"ID": name, "Type": "service", "TaskGroups": [group]}


def _task(name: str) -> dict[str, Any]:
    resources = {"CPU": 50, "MemoryMB": 32}
    return {"Name": name, "Driver": "mock_driver", "Config": {}, "Resources": resources}


def run_csi_seed(
    seed: int, *, servers: int = 3, clients: int | None = None, trouble_s: float | None = None
) -> Verdict:
    """Run one seed and return its result."""
    return virtual.run(lambda: _Scenario(seed, servers, clients or 3).run(trouble_s or 60.0))


class _Scenario:
    _databases = DATABASES
    _capability = WRITER

    def __init__(self, seed: int, servers: int, clients: int) -> None:
        self._rng = SeededEntropy(f"{seed}-csi")
        self._storage = Storage(SeededEntropy(f"{seed}-storage"))
        self._cluster = SimCluster(
            seed,
            servers=servers,
            clients=clients,
            wire=self._attach,
            make_client=lambda cluster, number: CSIClient(cluster, number, self._storage),
        )
        self._clients = [c for c in self._cluster.clients if isinstance(c, CSIClient)]
        self._watch = Watch(self._cluster, updates=False)
        self._faults = AgentFaults(self._cluster, SeededEntropy(f"{seed}-faults"))
        self._hosts: dict[str, CSIClient] = {}
        self._version = 0
        self._verdict = Verdict(seed=seed)

    def _attach(self, server: SimServer) -> None:
        self._watch.attach(server)

    async def run(self, trouble_s: float) -> Verdict:
        cluster, verdict = self._cluster, self._verdict
        try:
            await self._set_up()
            cluster.tasks.start(self._observe(), name="csi-invariants")
            cluster.tasks.start(self._operate(), name="csi-operator")
            await self._inject_faults(trouble_s)
            await self._settle()
        except (ViolationError, AssertionError) as error:
            verdict.violation = str(error) or type(error).__name__
        finally:
            verdict.seconds = asyncio.get_running_loop().time()
            await cluster.close()
        first = [*self._storage.violations, *self._watch.violations, *cluster.broken]
        verdict.violation = first[0] if first else verdict.violation
        verdict.entries, verdict.faults = self._watch.entries, self._faults.done
        verdict.restores = len(self._watch.restores)
        return verdict

    async def _set_up(self) -> None:
        await self._cluster.start()
        for plugin in (BLOCK, SHARED):
            await self._call_with_retries(jobs.REGISTER, calls.JobWrite(job=plugin_job(plugin)))
        for name, plugin in self._databases.items():
            volume = CSIVolume(id=name, plugin_id=plugin, requested_capabilities=[self._capability])
            await self._call_with_retries(csi.CREATE, calls.CSIVolumeWrite(payload=[volume]))
            await self._call_with_retries(jobs.REGISTER, calls.JobWrite(job=self._next_job(name)))
        await until(self._on_leader(self._not_running), SETTLE_S, "the databases to start")

    async def _inject_faults(self, fault_s: float) -> None:
        self._storage.reliable = False
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._faults.run(stop), name="faults")
            group.create_task(self._update(stop), name="updates")
            await asyncio.sleep(fault_s)
            stop.set()
        self._storage.reliable = True
        await self._faults.heal()

    async def _settle(self) -> None:
        loop = asyncio.get_running_loop()
        healed_s = loop.time()
        if self._faults.unanswered_restore:
            await asyncio.sleep(LATE_S)
        while reason := await self._faults.undrain():
            assert loop.time() < healed_s + FORM_S, f"drains did not end: {reason}"
            await asyncio.sleep(0.25)
        for plugin in (BLOCK, SHARED):
            await self._call_with_retries(jobs.REGISTER, calls.JobWrite(job=plugin_job(plugin)))
        for name in DATABASES:
            await self._call_with_retries(jobs.REGISTER, calls.JobWrite(job=self._next_job(name)))
        await until(self._on_leader(self._not_running), SETTLE_S, "the databases to run")
        self._verdict.settled_s = loop.time() - healed_s
        for name in DATABASES:
            await self._call_with_retries(jobs.DEREGISTER, calls.JobDeregister(job_id=name))
        await until(self._on_leader(self._not_released), SETTLE_S, "the volumes to be released")

    # -- users ------------------------------------------------------------------------------------------

    def _next_job(self, name: str) -> dict[str, Any]:
        self._version += 1
        job = database_job(name, self._version)
        if name == "db-1":
            job["TaskGroups"][0]["Disconnect"] = {"LostAfter": 15 * SECOND}
        return job

    async def _update(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await asyncio.sleep(self._rng.uniform(2.0, 12.0))
            name = self._rng.choice(list(DATABASES))
            if self._rng.uniform(0, 1) < 0.15:
                await self._request(jobs.DEREGISTER, calls.JobDeregister(job_id=name))
            else:
                await self._request(jobs.REGISTER, calls.JobWrite(job=self._next_job(name)))

    async def _operate(self) -> None:
        """Follow the advice of `volume status`, but only for a host that really cannot write."""
        while True:
            await asyncio.sleep(3.0)
            snapshot = self._state()
            for row in list(values(snapshot.rows(CSI_ATTACHMENTS))) if snapshot else ():
                assert snapshot is not None
                host = self._hosts.get(row.node_id)
                if (
                    host is None
                    or "is powered off" not in attachment_status(snapshot, row).resolution
                ):
                    continue
                is_off = not host.alive and not host.tasks()
                retired = host.node_id != row.node_id and not any(
                    claim.alloc_id in host.running for claim in row.claims
                )
                if is_off or retired:
                    host.held_off = is_off
                    flags = {"node": row.node_id, "force": "true"}
                    await self._request(csi.UNPUBLISH, calls.Write(id=row.volume_id, flags=flags))
                    if host.held_off:
                        await asyncio.sleep(CALL_TIMEOUT_S)
                        host.held_off = False
                        host.start()

    async def _request[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> bool:
        with contextlib.suppress(NomadError, TimeoutError):
            await self._cluster.request(self._rng, method, request, within_s=CALL_TIMEOUT_S)
            self._verdict.acknowledged += 1
            return True
        return False

    async def _call_with_retries[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> None:
        for _ in range(round(FORM_S)):
            if await self._request(method, request):
                return
            await asyncio.sleep(1.0)
        raise ViolationError(f"{method} never succeeded")

    # -- checks -----------------------------------------------------------------------------------------

    async def _observe(self) -> None:
        violations = self._storage.violations
        while not violations:
            await asyncio.sleep(0.1)
            writer: dict[str, tuple[str, str]] = {}
            for client in self._clients:
                self._hosts[client.node_id] = client
                for volume, alloc_id in client.writers():
                    host, first = writer.setdefault(volume, (client.name, alloc_id))
                    if first != alloc_id:
                        violations.append(f"{volume} has two writers, on {host} and {client.name}")
            if snapshot := self._state():
                violations += _unexplained(snapshot)

    def _state(self) -> Snapshot | None:
        leader = self._cluster.leader()
        return leader.process.store.snapshot() if leader and leader.process else None

    def _on_leader(self, check: Callable[[Snapshot], str]) -> Callable[[], str]:
        def on_leader() -> str:
            if self._storage.violations:
                raise ViolationError(self._storage.violations[0])
            snapshot = self._state()
            return "no leader" if snapshot is None else check(snapshot)

        return on_leader

    def _not_running(self, snapshot: Snapshot) -> str:
        writing = {alloc_id for client in self._clients for _, alloc_id in client.writers()}
        for name in DATABASES:
            live = [a for a in snapshot.allocs_by_job("default", name) if not terminal(a)]
            if len(live) != 1 or live[0].id not in writing:
                rows = snapshot.csi_attachments("default", name)
                return f"{name} is not writing: {[attachment_status(snapshot, r) for r in rows]}"
        return ""

    def _not_released(self, snapshot: Snapshot) -> str:
        for row in values(snapshot.rows(CSI_ATTACHMENTS)):
            return f"{row.volume_id}: {attachment_status(snapshot, row)}"
        for volume, hosts in self._storage.attached.items():
            if hosts:
                return f"{volume} is still attached to {sorted(hosts)}"
        # A host that lost its records cleans up the next time that it mounts the volume.
        if not any(kind.startswith("lose-agent") for kind in self._faults.done):
            for client in self._clients:
                if client.plugins.mounts:
                    return f"{client.name} still mounts {client.plugins.mounts}"
        return ""


def _unexplained(snapshot: Snapshot) -> list[str]:
    return [
        f"a claim on {row.volume_id} waits without a reason"
        for row in values(snapshot.rows(CSI_ATTACHMENTS))
        if (row.state != "attached" or len(row.granted) < len(row.claims))
        and not attachment_status(snapshot, row).waiting_for
    ]
