"""Run the drain steps from nomadpy/server/cluster/drains/drain_order.py when allocations or nodes change, and at
deadlines.
"""

import asyncio

from nomadpy.fsm.commands import AllocTransition, NodeDrain
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.node import NodeEvent
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.cluster.drains.drain_order import decide
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

GATHER_S = 0.25
_HOLD_POLL_NS = 10**9
"""A hold can end early, through a table that this duty does not follow."""


class Drainer(Duty):
    """Watches every draining node."""

    name = "drainer"
    tables = ("allocs", "services", "csi_attachments", "nodes")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._draining: set[str] = set()
        self._overridden: dict[str, set[str]] = {}
        """Groups that the deadline of a node's drain took below their availability, for the event at its end."""
        self._wake = asyncio.Event()

    def restore(self, snapshot: Snapshot) -> None:
        """Resume every drain in progress."""
        self._draining = {n.id for n in snapshot.nodes() if n.drain_strategy is not None}
        self._wake.set()

    def changed(self, changes: ChangeSet) -> None:
        """Track drains and allocation health, because one healthy allocation may let the next one
        migrate.
        """
        allocs_changed = False
        for change in changes.changes:
            if change.table in ("allocs", "services", "csi_attachments"):
                allocs_changed = True
            elif change.table == "nodes":
                node = change.after
                if node is not None and node.drain_strategy is not None:
                    self._draining.add(change.key)
                    self._wake.set()
                else:
                    self._draining.discard(change.key)
                    self._overridden.pop(change.key, None)
        if allocs_changed and self._draining:
            self._wake.set()

    async def run(self) -> None:
        """Step every draining node when something changed or a deadline passed, until canceled."""
        wait_s: float | None = None
        while True:
            try:
                async with asyncio.timeout(wait_s):
                    await self._wake.wait()
                await asyncio.sleep(GATHER_S)
            except TimeoutError:
                log.debug("drain deadline reached")
            # Clear this only now, so that changes since the last review are not lost.
            self._wake.clear()
            deadlines: list[int] = []
            for node_id in sorted(self._draining):
                try:
                    deadline = await self._step(node_id)
                except NomadError as error:
                    log.warning("drain step failed", node_id=node_id, error=error.message)
                    deadline = self._core.clock.now_ns() + 1_000_000_000
                if deadline:
                    deadlines.append(deadline)
            wait_s = None
            if deadlines:
                wait_s = max(0.05, (min(deadlines) - self._core.clock.now_ns()) / 1e9)

    @counted
    async def _step(self, node_id: str) -> int:
        core = self._core
        snapshot = core.snapshot()
        node = snapshot.node(node_id)
        if node is None or node.drain_strategy is None:
            self._draining.discard(node_id)
            return 0
        now_ns = core.clock.now_ns()
        step = decide(snapshot, node, now_ns=now_ns)
        if step.done:
            # The operator may power the host off as soon as the drain is complete.
            holds_ns = [hold(snapshot, node) for hold in core.extensions.drain_holds]
            if (held_until_ns := max(holds_ns, default=0)) > now_ns:
                return min(held_until_ns, now_ns + _HOLD_POLL_NS)
            overruled = self._overridden.get(node_id)
            await core.propose(
                NodeDrain(
                    node_id=node_id,
                    drain=None,
                    mark_eligible=False,
                    meta=None,
                    event=NodeEvent(
                        message="Node drain complete",
                        subsystem="Drain",
                        details={"below_availability": ", ".join(sorted(overruled))}
                        if overruled
                        else None,
                        timestamp=from_ns(now_ns),
                    ),
                    evaluations=[],
                    last_drain_status="complete",
                )
            )
            log.info("node drained", node_id=node_id)
            return 0
        if step.interrupt:
            transition = DesiredTransition(no_shutdown_delay=True)
            transitions = {alloc.id: transition for alloc in step.interrupt}
            await core.propose(AllocTransition(transitions=transitions, evaluations=[]))
        if step.migrate or step.replace:
            evaluations: dict[tuple[str, str], Evaluation] = {}
            for alloc in (*step.migrate, *step.replace):
                key = (alloc.namespace, alloc.job_id)
                job = snapshot.job(*key) or alloc.job
                if key not in evaluations and job is not None:
                    evaluations[key] = new_evaluations.for_job(
                        job, "node-drain", entropy=core.entropy, now_ns=now_ns, node_id=node_id
                    )
            await core.propose(
                AllocTransition(
                    transitions={a.id: DesiredTransition(migrate=True) for a in step.migrate},
                    evaluations=list(evaluations.values()),
                )
            )
            log.info(
                "migrating allocations off a draining node",
                node_id=node_id,
                count=len(step.migrate) + len(step.replace),
            )
        if step.overruled:
            self._overridden.setdefault(node_id, set()).update(step.overruled)
            log.warning(
                "drain deadline takes groups below their minimum availability",
                node_id=node_id,
                groups=step.overruled,
            )
        return step.deadline_ns
