"""Compare what runs on the hosts with the servers' state, continuously and after healing."""

import asyncio
from collections.abc import Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import Write
from nomadpy.models.jobs.job import find_group
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.methods import operator
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.invariants import ViolationError, is_live, until
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.services import SILENT

STEP_S = 0.2
OBEY_S = 40.0
"""The time limit for a connected agent to stop an allocation, including hooks, delays and tasks that ignore signals."""
CLEAN_S = 60.0
SERVICES_S = 40.0
"""The time limit for an agent to learn from a heartbeat that registrations are missing, and report them."""


class AgentWatch:
    """Watches every host. `run` checks until it is stopped, and `settle` checks the healed cluster."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self.violations: list[str] = []
        self._unwanted_since: dict[str, float] = {}

    @property
    def hosts(self) -> list[RealClient]:
        """The cluster's clients."""
        return [client for client in self._cluster.clients if isinstance(client, RealClient)]

    async def run(self) -> None:
        """Check every STEP_S."""
        while True:
            try:
                self.look()
            except Exception as error:  # noqa: BLE001 - a watch that broke must not pass for one that saw nothing
                self.violations.append(f"the watch broke: {error!r}")
                return
            await asyncio.sleep(STEP_S)

    def look(self) -> None:
        """Check what is running on every host."""
        snapshot = self._snapshot()
        now_s = asyncio.get_running_loop().time()
        if snapshot is not None and (twice := _duplicate_name(snapshot)):
            self.violations.append(f"servers want {twice} twice, on nodes that are both connected")
        unwanted: dict[str, None] = {}
        for host in self.hosts:
            self.violations += [f"{host.name}: {violation}" for violation in host.driver.broken]
            host.driver.broken.clear()
            known = host.directories.ids()
            for process in host.driver.running():
                if process.config.alloc_id not in known:
                    self.violations.append(f"{host.name}: {process.config.id} has no directory")
            if snapshot is not None and self._is_connected(host):
                unwanted |= dict.fromkeys(
                    i for i in host.running if not _is_desired(snapshot, host, i)
                )
        if snapshot is not None:
            self.violations += _services_left(snapshot)
        self._unwanted_since = {i: self._unwanted_since.get(i, now_s) for i in unwanted}
        for alloc_id, since_s in self._unwanted_since.items():
            if now_s - since_s > OBEY_S:
                self.violations.append(
                    f"{alloc_id} runs on a connected node {OBEY_S:g} seconds after servers stopped it"
                )
                return

    def _is_connected(self, host: RealClient) -> bool:
        network = self._cluster.network
        return host.alive and not any(
            network.is_blocked(*pair)
            for server in self._cluster.servers
            for pair in ((host.name, server.name), (server.name, host.name))
        )

    def _snapshot(self) -> Snapshot | None:
        leader = self._cluster.leader()
        return None if leader is None or leader.process is None else leader.process.store.snapshot()

    # -- after healing ----------------------------------------------------------------------------

    async def settle(self, *, restored: bool) -> None:
        """Compare exit codes, garbage collect terminal allocations, and check that they leave nothing behind.

        restored: a snapshot was restored, so some reports may be missing. Raises ViolationError.
        """
        snapshot = self._snapshot()
        assert snapshot is not None
        for host in self.hosts:
            for alloc in snapshot.allocs_by_node(host.node_id):
                _check_exits(host, alloc, complete=not restored)
            if fault := host.state.check():
                raise ViolationError(f"{host.name}: {fault}")
        await until(self._services_missing, SERVICES_S, "services of running tasks")
        await self._collect()
        await until(self._left_over, CLEAN_S, "hosts to be clean")

    async def _collect(self) -> None:
        for _ in range(20):
            leader = self._cluster.leader()
            if leader is not None and leader.process is not None:
                try:
                    await leader.process.server.call(operator.GARBAGE_COLLECT, Write())
                except NomadError:
                    pass
                else:
                    return
            await asyncio.sleep(0.5)
        raise ViolationError("no server collects garbage")

    def _services_missing(self) -> str:
        snapshot = self._snapshot()
        if snapshot is None:
            return "no leader"
        for host in self.hosts:
            for alloc in snapshot.allocs_by_node(host.node_id):
                if alloc.client_status != "running" or alloc.desired_status != "run":
                    continue
                runs = {
                    name
                    for name, state in (alloc.task_states or {}).items()
                    if state.state == "running"
                }
                job = alloc.job
                assert job is not None
                desired = {
                    service.name
                    for group in job.task_groups or ()
                    if group.name == alloc.task_group
                    for task in group.tasks or ()
                    if task.name in runs
                    for service in [*(task.services or ()), *(group.services or ())]
                    if task.lifecycle is None
                }
                registered = {row.service_name for row in snapshot.services_by_alloc(alloc.id)}
                if registered != desired:
                    return f"{host.name}: {alloc.id} has the services {sorted(registered)}, not {sorted(desired)}"
        return ""

    def _left_over(self) -> str:
        snapshot = self._snapshot()
        if snapshot is None:
            return "no leader"
        for host in self.hosts:
            allocs = {alloc.id: alloc for alloc in snapshot.allocs_by_node(host.node_id)}
            terminal = {i for i, alloc in allocs.items() if alloc.client_status in CLIENT_TERMINAL}
            tasks = [process.config.alloc_id for process in host.driver.processes.values()]
            effects = list(host.effects.made.values())
            for kind, actual, allowed in (
                ("tasks", tasks, allocs.keys() - terminal),
                ("side effects of hooks", effects, allocs.keys() - terminal),
                ("records", [r.alloc.id for r in host.state.records()], allocs.keys()),
                ("directories", host.directories.ids(), allocs.keys()),
            ):
                if leftover := _first_outside(actual, allowed):
                    return f"{host.name} has {kind} of {leftover}"
        return ""


def _services_left(snapshot: Snapshot) -> list[str]:
    """Return the registrations of allocations that have stopped, or may have."""
    leftovers = []
    for row in snapshot.services():
        alloc, node = snapshot.alloc(row.alloc_id), snapshot.node(row.node_id)
        if alloc is None or alloc.client_status in CLIENT_TERMINAL:
            leftovers.append(f"{row.id} is registered, and its allocation has ended")
        elif node is None or node.status in SILENT:
            leftovers.append(f"{row.id} is registered, and its node is silent")
    return leftovers


def _duplicate_name(snapshot: Snapshot) -> str:
    """Return a name that two live allocations share in a service without a `disconnect` block, or ""."""
    seen: set[tuple[str, str, str]] = set()
    for alloc in snapshot.allocs():
        group = find_group(alloc.job, alloc.task_group)
        service = alloc.job is not None and alloc.job.type == "service"
        if service and is_live(alloc) and group is not None and group.disconnect is None:
            name = (alloc.namespace, alloc.job_id, alloc.name)
            if name in seen:
                return alloc.name
            seen.add(name)
    return ""


def _is_desired(snapshot: Snapshot, host: RealClient, alloc_id: str) -> bool:
    alloc = snapshot.alloc(alloc_id)
    return (
        alloc is not None
        and alloc.node_id == host.node_id
        and alloc.desired_status == "run"
        and alloc.client_status != "lost"
    )


def _first_outside(actual: Iterable[str], allowed: Iterable[str]) -> str:
    return min(set(actual) - set(allowed), default="")


def _check_exits(host: RealClient, alloc: Allocation, *, complete: bool) -> None:
    """Check that the servers show the tasks' actual exit codes, in order.

    complete: also require the last one, if the allocation is terminal and its host lost none of its state.
    """
    for name, state in (alloc.task_states or {}).items():
        actual = [result.exit_code for result in host.driver.exits.get(f"{alloc.id}/{name}", [])]
        reported = [event.exit_code for event in state.events or [] if event.type == "Terminated"]
        rest = iter(actual)
        if not all(code in rest for code in reported):
            raise ViolationError(f"{alloc.id}/{name} ended with {actual}; servers show {reported}")
        is_finished = alloc.client_status in ("complete", "failed") and alloc.id not in host.lost
        if complete and is_finished and actual and (not reported or reported[-1] != actual[-1]):
            raise ViolationError(
                f"{alloc.id}/{name} ended with {actual}; servers show only {reported}"
            )
