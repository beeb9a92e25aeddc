"""Mark nodes that miss heartbeats as down or disconnected, and reschedule their jobs.

When many go silent together (eviction_throttle.py), they are queued and marked one per interval. A
queued node that sends a heartbeat leaves the queue and keeps its allocations.
"""

import asyncio

import msgspec

from nomadpy.fsm.commands import NodeStatus
from nomadpy.models.cluster.restarts import AGENT_RESTART_GRACE_S
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.node import NodeEvent, is_drained
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.reconcile.alloc_sets import disconnect_rules
from nomadpy.server.cluster.liveness.eviction_throttle import interval_for, is_slow
from nomadpy.server.cluster.liveness.heartbeats import Heartbeats
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import NODES
from nomadpy.state.tables.restarts import restarting_hosts

log = logs.get(__name__)

SILENT = ("down", "disconnected")


class SilentNodes(Duty):
    """Keeps a timer for each node; heartbeats reset it through `heartbeats`."""

    name = "heartbeats"
    tables = ("nodes",)

    def __init__(self, core: Core) -> None:
        self._core = core
        self.heartbeats = Heartbeats(
            core.settings, self._expired, clock=core.clock, entropy=core.entropy
        )
        self._marked: dict[str, float] = {}
        """When the latest nodes fell silent."""
        self._queue: dict[str, float] = {}
        """Since when nodes wait to be marked, the longest first."""
        self._tasks: asyncio.TaskGroup | None = None

    def restore(self, snapshot: Snapshot) -> None:
        """Give every node that was alive the failover TTL."""
        self._marked.clear()
        self._queue.clear()
        self.heartbeats.restore([n.id for n in snapshot.nodes() if n.status not in SILENT])

    def changed(self, changes: ChangeSet) -> None:
        """Deleted nodes need no timer."""
        for change in changes.changes:
            if change.table == "nodes" and change.after is None:
                self.heartbeats.forget(change.key)
                self._queue.pop(change.key, None)

    async def run(self) -> None:
        """Mark nodes as their timers run out, until canceled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            await self.heartbeats.run()

    def stop(self) -> None:
        """Reset the metric, which the next leader reports from now on."""
        self._queue.clear()
        self._update_gauge()

    @counted
    async def _expired(self, node_ids: list[str]) -> None:
        """Handle missed heartbeats: mark the nodes now, or queue them if there are many."""
        node_ids = self._postpone_restarting(node_ids)
        # A drained node has no work to move, and shutting it down is no sign of an outage.
        snapshot = self._core.snapshot()
        retired = {node_id for node_id in node_ids if _is_retired(snapshot, node_id)}
        await self._mark(sorted(retired))
        node_ids = [node_id for node_id in node_ids if node_id not in retired]
        if not node_ids:
            return
        pace, now = self._core.settings.eviction_pace, self._core.clock.monotonic()
        # A node that has returned, or that fails repeatedly, is no sign of a wider outage.
        self._marked = {
            node_id: since
            for node_id, since in self._marked.items()
            if since > now - pace.window_s
            and node_id not in node_ids
            and not self.heartbeats.is_alive(node_id)
        }
        if not self._queue:
            silent_count = len(node_ids) + len(self._marked)
            nodes = len(self.heartbeats) + silent_count
            # Nodes that are overdue or suspect will probably expire too.
            suspects = self._core.snapshot().rows(NODES).members("suspect", True)
            silent = silent_count + max(
                self.heartbeats.late(), sum(map(self.heartbeats.is_alive, suspects))
            )
            if not is_slow(pace, silent=silent, nodes=nodes):
                self._marked.update(dict.fromkeys(node_ids, now))
                await self._mark(node_ids)
                return
            interval_s = interval_for(pace, nodes)
            log.warning(
                "many nodes missed heartbeats at once; marking them down gradually",
                silent=silent,
                nodes=nodes,
                interval_s=interval_s,
            )
            assert self._tasks is not None, "nodes are reported while the duty runs"
            self._tasks.create_task(self._mark_slowly(interval_s), name="silent-nodes")
        self._queue.update(dict.fromkeys(node_ids, now))
        self._update_gauge()

    def _postpone_restarting(self, node_ids: list[str]) -> list[str]:
        """Give more time to agents that announced a restart, because their tasks are running. Returns the other nodes."""
        snapshot = self._core.snapshot()
        names = restarting_hosts(snapshot, self._core.clock.now_ns(), agent_only=True)
        overdue = []
        for node_id in node_ids:
            node = snapshot.node(node_id)
            is_expected = node is not None and node.name in names
            if not (is_expected and self.heartbeats.postpone(node_id, AGENT_RESTART_GRACE_S)):
                overdue.append(node_id)
        return overdue

    async def _mark_slowly(self, interval_s: float) -> None:
        """Mark one queued node per interval until the queue is empty."""
        returned = marked = 0
        while self._queue:
            await asyncio.sleep(interval_s)
            for node_id in [
                queued_id for queued_id in self._queue if self.heartbeats.is_alive(queued_id)
            ]:
                del self._queue[node_id]
                returned += 1
            if self._queue:
                node_id, since = next(iter(self._queue.items()))
                waited_s = round(self._core.clock.monotonic() - since)
                details = {"waited": f"{waited_s}s", "silent_nodes": str(len(self._queue))}
                await self._mark([node_id], details)
                # Only now, so that nodes that go silent in the meantime join this queue.
                self._queue.pop(node_id, None)
                marked += 1
            self._update_gauge()
        log.info("no more nodes are waiting to be marked down", returned=returned, marked=marked)

    def _update_gauge(self) -> None:
        self._core.metrics.gauge("nomad.nomad.heartbeat.silent_waiting", len(self._queue))

    async def _mark(self, node_ids: list[str], details: dict[str, str] | None = None) -> None:
        """Mark nodes down or disconnected and evaluate their jobs. `details` goes into the node
        event.
        """
        core = self._core
        for node_id in node_ids:
            snapshot = core.snapshot()
            node = snapshot.node(node_id)
            if node is None or node.status in SILENT or self.heartbeats.is_alive(node_id):
                # It sent a heartbeat while the earlier nodes were being written.
                continue
            now_ns = core.clock.now_ns()
            node = msgspec.structs.replace(node, status=status_when_silent(snapshot, node_id))
            log.warning(
                "node missed its heartbeats", node_id=node_id, name=node.name, status=node.status
            )
            try:
                await core.propose(
                    NodeStatus(
                        node_id=node_id,
                        status=node.status,
                        event=NodeEvent(
                            message="Node heartbeat missed",
                            subsystem="Cluster",
                            details=details,
                            timestamp=from_ns(now_ns),
                        ),
                        evaluations=new_evaluations.for_node(
                            snapshot, node, entropy=core.entropy, now_ns=now_ns
                        ),
                    )
                )
            except NomadError as error:
                log.warning("failed to mark node down", node_id=node_id, error=error.message)
                self.heartbeats.reset(node_id)


def _is_retired(snapshot: Snapshot, node_id: str) -> bool:
    node = snapshot.node(node_id)
    return node is not None and node.drain_strategy is None and is_drained(node)


def status_when_silent(snapshot: Snapshot, node_id: str) -> str:
    """Return disconnected if the node runs something that tolerates disconnection, and otherwise
    down.
    """
    for alloc in snapshot.allocs_by_node(node_id):
        if alloc.desired_status != "run" or alloc.client_status in CLIENT_TERMINAL:
            continue
        job = snapshot.job(alloc.namespace, alloc.job_id) or alloc.job
        if disconnect_rules(find_group(job, alloc.task_group)).lost_after_ns is not None:
            return "disconnected"
    return "down"
