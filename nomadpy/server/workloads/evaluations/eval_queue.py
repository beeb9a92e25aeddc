"""Feed evaluations from the state to the broker, and unblock them when capacity becomes available.

This duty follows evaluations, allocations and nodes in the change feed, and marks evaluations
that reach the delivery limit as failed. See eval_broker.py for ordering, and blocked_evals.py
for which changes unblock which evaluations.
"""

import asyncio
import functools
from collections.abc import Iterable

from nomadpy.fsm.commands import EvalUpsert
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.sizes import is_shrinking
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.csi.plugin import plugin_blocks, plugin_health
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import READY
from nomadpy.models.nodes.node import Node, pressure_of
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.neighbors import constrained_jobs, name_in_rules
from nomadpy.models.scheduling.precedence import waiting_place
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.scheduler.decision import failed
from nomadpy.scheduler.offers.job_share import held_back
from nomadpy.scheduler.turns import turn_of
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.evaluations.blocked_evals import BlockedEvals
from nomadpy.server.workloads.evaluations.dominant_shares import Shares
from nomadpy.server.workloads.evaluations.eval_broker import DELIVERY_LIMIT, EvalBroker
from nomadpy.server.workloads.evaluations.eval_order import Cost, weighted
from nomadpy.server.workloads.evaluations.job_waits import JobWaits
from nomadpy.server.workloads.evaluations.quota_waits import QuotaWaits
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import EVALS, JOBS, SCHEDULING_INPUTS
from nomadpy.state.tables import restore_mode

log = logs.get(__name__)

RETRY_BLOCKED_S = 60.0
RETRY_HELD_BACK_S = 0.5


class EvalQueue(Duty):
    """Keeps the broker and the blocked evaluations in sync with the state."""

    name = "eval-queue"
    tables = SCHEDULING_INPUTS

    def __init__(self, core: Core) -> None:
        self._core = core
        self._shares = Shares(lambda alloc: alloc.namespace)
        self.broker = EvalBroker(cost=_cost(core.settings, self._shares))
        self.blocked = BlockedEvals()
        self._quota_waits = QuotaWaits(self.blocked)
        self.job_waits = JobWaits()
        self.ready = asyncio.Condition()
        """Notified when workers may find an evaluation in the broker."""
        self._broker_changed = asyncio.Event()
        self._held_back = asyncio.Event()
        self._is_restoring = False

    def restore(self, snapshot: Snapshot) -> None:
        """Queue every evaluation that is not done, the oldest first."""
        self._is_restoring = restore_mode.is_restoring(snapshot)
        self.broker.set_enabled(True)
        self.blocked.set_enabled(True)
        if self._core.settings.fair_share == "dominant":
            self._shares.restore(snapshot)
        for evaluation in sorted(snapshot.live(EVALS), key=lambda e: (e.create_index, e.id)):
            self._route_evaluation(evaluation)
        for evaluation in self._quota_waits.restore(snapshot):
            self._enqueue(evaluation)
        # The previous leader may have unblocked evaluations without living to schedule them.
        self._wake_all(snapshot.index)

    def stop(self) -> None:
        """Empty both queues."""
        self.broker.set_enabled(False)
        self.blocked.set_enabled(False)
        self.job_waits.clear()

    def wake(self) -> None:
        """Recheck the broker's deadlines, which may have changed."""
        self._broker_changed.set()

    def unblock(self, eval_ids: Iterable[str]) -> None:
        """Requeue those evaluations that are blocked on capacity."""
        for evaluation in map(self._core.snapshot().eval, eval_ids):
            if evaluation and evaluation.status == "blocked" and evaluation.failed_tg_allocs:
                self.blocked.ended(evaluation)
                self._enqueue(evaluation)

    async def run(self) -> None:
        """Drive the broker's clock and retry blocked evaluations, until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._tick_broker(), name="eval-broker")
            tasks.create_task(self._retry_blocked(), name="blocked-evals")
            tasks.create_task(self._retry_held_back(), name="held-back-evals")

    # -- the feed -----------------------------------------------------------------------------------

    def changed(self, changes: ChangeSet) -> None:
        """Queue new evaluations, and wake blocked ones for which something changed."""
        if self._core.settings.fair_share == "dominant":
            self._shares.note(changes)
        for change in changes.changes:
            self._row_changed(change, changes.index)
        snapshot = self._core.snapshot()
        if _changes_neighbors(snapshot, changes):
            # A rule can span nodes of any class, such as a whole datacenter.
            self._wake_all(changes.index)
        for evaluation in self._quota_waits.changed(snapshot, changes):
            self._enqueue(evaluation)
        for evaluation in self.job_waits.changed(snapshot, changes):
            self._enqueue(evaluation)

    def _row_changed(self, change: Change, index: int) -> None:
        before, after = change.before, change.after
        if change.table == "evals":
            if isinstance(after, Evaluation):
                self._route_evaluation(after)
            else:
                self.broker.forget(change.key)
                self.blocked.ended(before)
                self.job_waits.ended(before)
                for evaluation in self.blocked.lines.leave(before.id):
                    self._enqueue(evaluation)
            if before and waiting_place(before) and not (after and waiting_place(after)):
                for evaluation in self.blocked.unblock_yielded(index):
                    self._enqueue(evaluation)
        elif change.table == "allocs":
            self._alloc_changed(before, after, index)
        elif change.table == "nodes":
            self._node_changed(before, after, index)
        elif change.table in ("scheduler_config", "framework_roles"):
            # The broker may have been resumed, or a rejected placement may now be allowed.
            self._broker_changed.set()
            self._wake_all(index)
        elif (change.table == "host_volumes" and after is not None and after.state == READY) or (
            change.table == "task_group_host_volume_claims" and after is None
        ):
            # Evaluations may have waited for this volume, or for the claim on it to end.
            self._wake_all(index)
        elif change.table == "csi_volumes" or (
            change.table == "csi_attachments"
            and before is not None
            and len(before.granted) > len(after.granted if after else ())
        ):
            self._wake_all(index)
        elif change.table == "jobs" and (after is None or after.stop):
            row = after or before
            self.blocked.untrack(row.namespace, row.id)
            self.job_waits.forget(row.namespace, row.id)
            for eval_id in self._core.snapshot().rows(EVALS).members("blocked_job", change.key):
                for evaluation in self.blocked.lines.leave(eval_id):
                    self._enqueue(evaluation)
            if after is None and any(plugin_blocks(row)):
                # Its plugin may no longer need a controller.
                self._wake_all(index)

    def _route_evaluation(self, evaluation: Evaluation) -> None:
        if evaluation.type == "batch" and not self._is_restoring:
            for next_in_turn in self.blocked.pass_turn(evaluation):
                self._enqueue(next_in_turn)
            for released in self.blocked.lines.note(evaluation, self._core.snapshot()):
                self._enqueue(released)
        if evaluation.status == "pending":
            self._enqueue(evaluation)
        elif evaluation.status == "blocked":
            if evaluation.waits_for:
                if not self.job_waits.wait(evaluation, self._core.snapshot()):
                    self._enqueue(evaluation)
                    return
                if not evaluation.failed_tg_allocs:
                    # It is not blocked on capacity.
                    self.blocked.untrack(evaluation.namespace, evaluation.job_id)
                    return
            if held_back(evaluation):
                self._held_back.set()
            missed = self.blocked.block(evaluation)
            if missed is not None:
                self._enqueue(missed)
        else:
            self.blocked.ended(evaluation)
            self.job_waits.ended(evaluation)

    def _enqueue(self, evaluation: Evaluation) -> None:
        if self._is_restoring and restore_mode.holds_job(
            self._core.snapshot(), evaluation.namespace, evaluation.job_id
        ):
            return  # The duties restart when the hold ends, which queues it again.
        clock = self._core.clock
        self.broker.enqueue(evaluation, now=clock.monotonic(), now_ns=clock.now_ns())
        self._broker_changed.set()

    def _alloc_changed(
        self, before: Allocation | None, after: Allocation | None, index: int
    ) -> None:
        freed = before is not None and (
            after is None
            or (
                after.client_status in CLIENT_TERMINAL
                and before.client_status not in CLIENT_TERMINAL
            )
            or (
                after.allocated_resources is not before.allocated_resources and is_shrinking(before)
            )
        )
        if freed and before is not None:
            self.room_on(before.node_id, index)

    def room_on(self, node_id: str, index: int) -> None:
        """Wake the evaluations that may use what the entry at `index` has freed on a node."""
        node = self._core.snapshot().node(node_id)
        if node is not None and node.status == "ready":
            self._capacity_gained(node, index)

    def _node_changed(self, before: Node | None, after: Node | None, index: int) -> None:
        if after is None:
            return
        if plugin_health(before) != plugin_health(after):
            # A controller on any node, even an ineligible one, makes volumes usable on all nodes.
            self._wake_all(index)
        usable = _usable(after)
        had_same_capacity = (
            before is not None
            and _usable(before)
            and before.computed_class == after.computed_class
            and _offer(before) == _offer(after)
        )
        if usable and not had_same_capacity:
            known = _healthy_devices(before) if before is not None and _usable(before) else set()
            if _healthy_devices(after) - known:
                # A computed class covers device types, but not their count or health.
                self._wake_all(index)
            else:
                self._capacity_gained(after, index)

    def _wake_all(self, index: int) -> None:
        for evaluation in self.blocked.unblock_all(index):
            self._enqueue(evaluation)

    def _capacity_gained(self, node: Node, index: int) -> None:
        turn = functools.partial(turn_of, snapshot=self._core.snapshot())
        for evaluation in self.blocked.unblock(node.computed_class, index, turn):
            self._enqueue(evaluation)

    # -- tasks --------------------------------------------------------------------------------------

    async def _tick_broker(self) -> None:
        """Drive the broker's clock and wake the workers."""
        core = self._core
        while True:
            self._broker_changed.clear()
            self.broker.tick(now=core.clock.monotonic())
            for evaluation in self.broker.take_failed():
                await self._give_up(evaluation)
            if self.broker.ready_count():
                async with self.ready:
                    self.ready.notify_all()
            deadline = self.broker.next_deadline()
            wait = None if deadline is None else max(0.01, deadline - core.clock.monotonic())
            await wait_at_most(self._broker_changed, wait)

    @counted
    async def _give_up(self, evaluation: Evaluation) -> None:
        """Mark an evaluation failed after too many deliveries, and try the job again in one to six minutes."""
        core = self._core
        now_ns = core.clock.now_ns()
        wait_ns = int(core.entropy.uniform(60.0, 360.0) * 1e9)
        evaluations = failed(
            evaluation,
            f"evaluation reached delivery limit ({DELIVERY_LIMIT})",
            snapshot_index=core.snapshot().index,
            now_ns=now_ns,
            entropy=core.entropy,
            follow_up_wait_ns=wait_ns,
        )
        try:
            await core.propose(EvalUpsert(evals=evaluations))
        except NomadError as error:
            log.warning(
                "failed to mark evaluation as failed", eval_id=evaluation.id, error=error.message
            )
            self._enqueue(evaluation)

    async def _retry_held_back(self) -> None:
        """Periodically retry jobs that left resources to frameworks, because a declined offer
        creates no log entry.
        """
        while True:
            await self._held_back.wait()
            await asyncio.sleep(RETRY_HELD_BACK_S)
            self._held_back.clear()
            for evaluation in self.blocked.unblock_held_back():
                self._enqueue(evaluation)

    async def _retry_blocked(self) -> None:
        """Periodically retry the evaluations that lost too many plan races, or whose reason to pass over a node can lapse."""
        while True:
            await asyncio.sleep(RETRY_BLOCKED_S)
            for evaluation in (
                *self.blocked.unblock_failed(),
                *self.blocked.unblock_yielded(),
                *self.blocked.unblock_avoiding(),
                *self.blocked.unblock_passed_over(),
            ):
                self._enqueue(evaluation)
            if self.broker.take_overflow():
                for evaluation in self._core.snapshot().live(EVALS):
                    if evaluation.status == "pending" and not self.broker.knows(evaluation.id):
                        self._enqueue(evaluation)


def _changes_neighbors(snapshot: Snapshot, changes: ChangeSet) -> bool:
    """Whether the changes may satisfy a `with_job` or `without_job` constraint."""
    has_rules = any(snapshot.tables[JOBS.name].index_keys("constrains"))
    for change in changes.changes:
        before = change.before
        after = change.after
        if change.table == "jobs" and _may_lift_neighbor_rules(before, after):
            return True
        if has_rules and change.table == "allocs" and after and after.job:
            has_come_or_gone = before is None or terminal(before) != terminal(after)
            if has_come_or_gone and snapshot.jobs_constraining(
                after.namespace, name_in_rules(after.job)
            ):
                return True
    return False


def _may_lift_neighbor_rules(before: Job | None, after: Job | None) -> bool:
    """Whether a job whose constraints name other jobs was changed, stopped or deleted."""
    if before is None or not constrained_jobs(before):
        return False
    return after is None or after.stop or after.job_modify_index != before.job_modify_index


def _usable(node: Node) -> bool:
    return (
        node.status == "ready"
        and node.scheduling_eligibility == "eligible"
        and not pressure_of(node)
    )


def _healthy_devices(node: Node) -> set[tuple[str, str, str, str]]:
    devices = node.node_resources.devices if node.node_resources is not None else None
    return {
        (group.vendor, group.type, group.name, instance.id)
        for group in devices or ()
        for instance in group.instances or ()
        if instance.healthy
    }


def _offer(node: Node) -> tuple[object, ...]:
    """Return what a node has beyond its computed class, which omits every unique attribute."""
    drivers = {
        name: (driver.detected, driver.healthy) for name, driver in (node.drivers or {}).items()
    }
    resources = (node.node_resources, node.reserved_resources, node.host_volumes)
    return (*resources, drivers, node.name, node.attributes, node.meta)


def _cost(settings: ServerSettings, shares: Shares[str]) -> Cost | None:
    """Return the cost function for the configured fair share mode."""
    if settings.fair_share == "priority":
        return None
    by_share = shares.dominant if settings.fair_share == "dominant" else None
    return weighted(settings.namespace_weights, by_share)
