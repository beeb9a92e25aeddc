"""Verify each plan against the latest state, and commit the parts that still fit.

Workers schedule optimistically on snapshots. The plan applier is the only place that checks a
plan against everything committed since. It drops nodes that no longer fit and tells the worker
to retry. Queued plans share a log entry, and each is checked as if the earlier ones had been
applied.

A plan carries the evaluations that it completes. They are written in the same transaction as
its placements, and only if the whole plan is accepted. Even if the leader dies, an evaluation
is never complete without its placements, or vice versa. Evictions are checked too: a node is
dropped if one of its allocations can no longer be evicted.
"""

import asyncio
import collections

import msgspec

from nomadpy.fsm.commands import NodeEligibility, Noop, PlanResults
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import server_terminal, terminal
from nomadpy.models.frameworks.framework import ZERO
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.node import NodeEvent
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.neighbors import name_in_rules
from nomadpy.models.scheduling.plan import AllocStop, Plan, PlanOutcome
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import DefiniteError, IndefiniteError, NomadError, NotLeaderError
from nomadpy.scheduler.capacity.fit import usage
from nomadpy.scheduler.capacity.plan_fit import NodePlan, plan_by_node
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.scheduler.capacity.reservations import Reservations, owner_of, size_of
from nomadpy.scheduler.placement.neighbors import NeighborRules
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.placement.preemption import may_evict
from nomadpy.scheduler.placement.volumes import PlanVolumes
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.scheduling.planning_gate import PlanningGate
from nomadpy.server.workloads.scheduling.rejections import REASON, SUBSYSTEM, Rejections
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import SCHEDULING_INPUTS

log = logs.get(__name__)

PLANS_IN_ONE_ENTRY = 32
CHANGES_IN_ONE_ENTRY = 500
"""The maximum number of placements, with the same number of stops allowed in addition."""
MAX_QUEUE = 1_024
SETTLE_RETRY_S = 0.5


class _Queued(msgspec.Struct):
    plan: Plan
    answer: asyncio.Future[PlanOutcome]


class PlanApplier(Duty):
    """The leader's plan queue and its consumer."""

    name = "plan-applier"
    tables = SCHEDULING_INPUTS

    def __init__(self, core: Core) -> None:
        self._core = core
        self.table = NodeTable()
        self.rejections = Rejections(
            threshold=core.settings.plan_rejection_threshold,
            window_s=core.settings.plan_rejection_window_s,
        )
        self.gate = PlanningGate()
        self._bad: list[str] = []
        self._queue: collections.deque[_Queued] = collections.deque()
        self._wake = asyncio.Event()

    def __len__(self) -> int:
        """The number of queued plans."""
        return len(self._queue)

    async def submit(self, plan: Plan) -> PlanOutcome:
        """Queue a plan and wait for its outcome. Raises DefiniteError when the queue is full."""
        if len(self._queue) >= MAX_QUEUE:
            raise DefiniteError(f"the plan queue is full ({MAX_QUEUE} plans); try again later")
        future: asyncio.Future[PlanOutcome] = asyncio.get_running_loop().create_future()
        queued = _Queued(plan, future)
        # Higher priority first; among equals in order of arrival.
        position = len(self._queue)
        while position and self._queue[position - 1].plan.priority < plan.priority:
            position -= 1
        self._queue.insert(position, queued)
        self._wake.set()
        return await future

    async def run(self) -> None:
        """Apply plans until canceled; plans still queued then fail definitely."""
        try:
            while True:
                while not self._queue:
                    self._wake.clear()
                    await self._wake.wait()
                await self._apply_batch()
        finally:
            while self._queue:
                future = self._queue.popleft().answer
                if not future.done():
                    future.set_exception(
                        DefiniteError("leadership was lost before the plan was applied")
                    )

    async def _apply_batch(self) -> None:
        batch = self._take_batch()
        if not batch:
            return
        try:
            index, refused = await self._commit([parts for _, parts, _ in batch])
        except NomadError as error:
            for queued, _, _ in batch:
                if not queued.answer.done():
                    queued.answer.set_exception(error)
            return
        except asyncio.CancelledError:
            for queued, _, _ in batch:
                queued.answer.cancel()
            raise
        await self._mark_bad_nodes_ineligible()
        for (queued, parts, rejected), reason in zip(batch, refused, strict=True):
            if rejected or reason:
                log.info(
                    "plan partially applied",
                    eval_id=parts[0].eval_id,
                    nodes_rejected=len(rejected),
                    reason=reason,
                    index=index,
                )
            if not queued.answer.done():
                held = not rejected and not reason
                queued.answer.set_result(
                    PlanOutcome(
                        complete=held,
                        index=index,
                        refresh_index=0 if held else index,
                        rejected_nodes=rejected,
                    )
                )

    async def _settle(self) -> None:
        """Wait until every entry written so far is known to be committed or lost, by committing a
        later one.

        Replanning before that could conflict with an entry that still commits.
        """
        while True:
            try:
                await self._core.propose(Noop())
            except NotLeaderError:
                return
            except NomadError:
                await asyncio.sleep(SETTLE_RETRY_S)
            else:
                return

    def _take_batch(self) -> list[tuple[_Queued, list[Plan], list[str]]]:
        """Check queued plans against the latest state, and return each with its parts and rejected
        nodes.

        A multi-part plan is applied alone. A plan that needs capacity freed by another in the
        batch waits for the next entry, in case that one is rejected. So does one that depends on
        where other jobs run, because the snapshot lacks the batch's placements.
        """
        metrics = self._core.metrics
        snapshot = self.catch_up()
        batch: list[tuple[_Queued, list[Plan], list[str]]] = []
        freed: set[str] = set()
        changes = 0
        try:
            while self._queue and len(batch) < PLANS_IN_ONE_ENTRY:
                queued = self._queue[0]
                plan = queued.plan
                if queued.answer.done():
                    self._queue.popleft()
                    continue
                changes += max(len(plan.placements), len(plan.stops))
                has_neighbors = _has_neighbor_rules(snapshot, plan)
                if batch and (
                    changes > CHANGES_IN_ONE_ENTRY
                    or has_neighbors
                    or any(alloc.node_id in freed for alloc in plan.placements)
                ):
                    break
                self._queue.popleft()
                with metrics.timed("nomad.nomad.plan.evaluate"):
                    committed, rejected = check_plan(snapshot, plan, self.table)
                    # No other plan joins one that is over the limit.
                    if self._queue and changes <= CHANGES_IN_ONE_ENTRY:
                        freed.update(_frees(self.table, committed))
                        self.table.assume(committed)
                if rejected:
                    metrics.count("nomad.nomad.plan.node_rejected", len(rejected))
                    # A conflict between workers does not count against the node.
                    is_conflict = plan.tasks or self.gate.sharing or has_neighbors
                    if not (is_conflict or _is_outdated(snapshot, plan)):
                        self._count_rejections(snapshot, rejected)
                parts = [self._with_evaluations(snapshot, part) for part in split_plan(committed)]
                batch.append((queued, parts, rejected))
        finally:
            self.table.forget_assumed()
        return batch

    def _count_rejections(self, snapshot: Snapshot, node_ids: list[str]) -> None:
        """Count nodes that unexpectedly lacked capacity. Rejecting a node that is not ready is
        expected.
        """
        core = self._core
        for node_id in node_ids:
            node = snapshot.node(node_id)
            if node is None or not_ready(node):
                continue
            now = core.clock.monotonic()
            if self.rejections.add(node_id, now=now):
                self._bad.append(node_id)
            core.metrics.gauge(
                "nomad.nomad.plan.rejection_tracker.node_score",
                self.rejections.score(node_id, now=now),
                node_id=node_id,
            )

    async def _mark_bad_nodes_ineligible(self) -> None:
        core = self._core
        while self._bad:
            node_id = self._bad.pop()
            log.warning("plans for a node are being rejected repeatedly", node_id=node_id)
            core.metrics.count("nomad.nomad.plan.rejection_tracker.node_marked_ineligible")
            event = NodeEvent(
                message=REASON,
                subsystem=SUBSYSTEM,
                timestamp=gotime.from_ns(core.clock.now_ns()),
            )
            try:
                await core.propose(
                    NodeEligibility(node_id=node_id, eligibility="ineligible", event=event)
                )
            except NomadError as error:
                log.warning("failed to mark node ineligible", node_id=node_id, error=error.message)

    def _with_evaluations(self, snapshot: Snapshot, plan: Plan) -> Plan:
        """The plan with an evaluation of every job that loses an allocation to it."""
        evaluations = evaluations_of_evicted(
            snapshot, plan, entropy=self._core.entropy, now_ns=self._core.clock.now_ns()
        )
        if not evaluations:
            return plan
        return msgspec.structs.replace(plan, evaluations=[*plan.evaluations, *evaluations])

    def restore(self, _: Snapshot) -> None:
        """Start a new node table, because the old one missed changes while another server was the
        leader.
        """
        self.table = NodeTable()

    def changed(self, changes: ChangeSet) -> None:
        """Keep the node table current, so that plans never wait for it to catch up."""
        self.table.note(changes)
        self.catch_up()

    def catch_up(self) -> Snapshot:
        """Advance the table to the latest state. A table that is ahead saw a different history and
        is rebuilt.
        """
        snapshot = self._core.snapshot()
        if not self.table.catch_up(snapshot):
            self.table.clear()
            self.table.catch_up(snapshot)
        return snapshot

    @counted
    async def _commit(self, plans: list[list[Plan]]) -> tuple[int, list[str]]:
        """Write the plans' parts, the first ones in one entry. Return the last index and each
        rejection reason, or "".
        """
        rejected = [""] * len(plans)
        index = 0
        for number in range(max(map(len, plans))):
            present = [k for k, parts in enumerate(plans) if number < len(parts)]
            entry = PlanResults(plans=[plans[k][number] for k in present])
            try:
                with self._core.metrics.timed("nomad.nomad.plan.apply"):
                    applied = await self._core.propose(entry)
            except IndefiniteError:
                await self._settle()
                raise
            index = applied.index
            for k, reason in zip(present, applied.value or [""] * len(present), strict=True):
                rejected[k] = rejected[k] or reason
            if any(rejected):
                # The rest of a rejected plan would be rejected too.
                break
        return index, rejected


def split_plan(plan: Plan, limit: int = CHANGES_IN_ONE_ENTRY) -> list[Plan]:
    """Split a plan into parts of at most `limit` placements and `limit` stops, to bound the log
    entry size.

    A stop stays with its replacement, and an eviction with the placement that needs it. Other
    stops come first because they also free capacity. The deployment comes first and the
    evaluations last, so an evaluation completes only when all parts are written. Gang
    (all_at_once) placements are never split.
    """
    if max(len(plan.placements), len(plan.stops)) <= limit or (
        plan.all_at_once and plan.placements
    ):
        return [plan]
    part_of = {
        alloc.previous_allocation: number // limit
        for number, alloc in enumerate(plan.placements)
        if alloc.previous_allocation
    }
    for number, alloc in enumerate(plan.placements):
        for evicted in alloc.preempted_allocations or ():
            part_of[evicted] = number // limit
    stops_of: dict[int | None, list[AllocStop]] = collections.defaultdict(list)
    for stop in plan.stops:
        stops_of[part_of.get(stop.alloc_id)].append(stop)
    placing = [
        (plan.placements[at : at + limit], stops_of[n])
        for n, at in enumerate(range(0, len(plan.placements), limit))
    ]
    loose = stops_of[None]
    stopping: list[tuple[list[Allocation], list[AllocStop]]] = [
        ([], loose[at : at + limit]) for at in range(0, len(loose), limit)
    ]
    parts = [*stopping, *placing]
    return [
        msgspec.structs.replace(
            plan,
            placements=placements,
            stops=stops,
            deployment=plan.deployment if number == 0 else None,
            deployment_updates=plan.deployment_updates if number == 0 else [],
            evaluations=plan.evaluations if number == len(parts) - 1 else [],
        )
        for number, (placements, stops) in enumerate(parts)
    ]


def _frees(table: NodeTable, plan: Plan) -> set[str]:
    """Return the nodes on which a plan removes or updates allocations."""
    nodes = {stop.node_id for stop in plan.stops}
    nodes.update(a.node_id for a in plan.placements if table.alloc(a.node_id, a.id) is not None)
    return nodes


def check_plan(
    snapshot: Snapshot, plan: Plan, table: NodeTable | None = None
) -> tuple[Plan, list[str]]:
    """Return the part of the plan that is valid on `snapshot`, and the rejected nodes.

    `table` holds that snapshot's nodes plus the assumed effects of other plans. Stops are
    always valid, because freeing capacity is safe. With all_at_once, either everything is
    placed or nothing is. The whole plan is rejected if its job was purged and re-registered, or
    its evaluation has ended.
    """
    if _is_outdated(snapshot, plan):
        nodes = dict.fromkeys(
            [a.node_id for a in plan.placements] + [s.node_id for s in plan.stops]
        )
        return Plan(eval_id=plan.eval_id, priority=plan.priority), list(nodes)
    if table is None:
        table = NodeTable()
        table.catch_up(snapshot)
    plan = _without_needless_evictions(plan, table)
    volumes = PlanVolumes(snapshot, plan)
    reservations = Reservations(snapshot)
    misplaced = _nodes_with_wrong_neighbors(snapshot, plan)
    rejected: list[str] = []
    # An allocation that is new to its node, as nearly all are, cannot have been evicted in the meantime.
    known = {
        alloc.id for alloc in plan.placements if table.alloc(alloc.node_id, alloc.id) is not None
    }
    for node_id, node_plan in plan_by_node(plan).items():
        fits, reason = table.plan_fits(node_id, node_plan, known)
        if not reason and (known or node_plan.stops):
            reason = _stale(snapshot, plan, table, node_id, node_plan)
        reason = reason or volumes.problem(node_id, table.allocs, node_plan)
        reason = reason or misplaced.get(node_id, "")
        if not reason and node_id in reservations.by_node:
            reason = _reserved(reservations, table, node_id, node_plan)
        if not fits or reason:
            rejected.append(node_id)
            log.debug("plan rejected for a node", node_id=node_id, reason=reason)
    if not rejected:
        return plan, []
    left_out = set(rejected)
    kept = [a for a in plan.placements if a.node_id not in left_out]
    if plan.all_at_once:
        kept = []
    # A stop that makes room for a placement must not happen without that placement.
    redundant: set[str] = set()
    for alloc in plan.placements:
        if plan.all_at_once or alloc.node_id in left_out:
            redundant.update((alloc.previous_allocation, *(alloc.preempted_allocations or ())))
    part = msgspec.structs.replace(
        plan,
        placements=kept,
        # Follow-up evaluation markers are deferred too. The next pass creates both.
        stops=[s for s in plan.stops if s.alloc_id not in redundant and not s.followup_eval_id],
        deployment=None if plan.all_at_once else plan.deployment,
        evaluations=[],
        tasks=[],
    )
    return part, rejected


def evaluations_of_evicted(
    snapshot: Snapshot, plan: Plan, *, entropy: Entropy, now_ns: int
) -> list[Evaluation]:
    """Return a `preemption` evaluation for each job that loses allocations to the plan."""
    evaluations: dict[tuple[str, str], Evaluation] = {}
    for stop in plan.stops:
        alloc = snapshot.alloc(stop.alloc_id) if stop.desired_status == "evict" else None
        if alloc is None or (alloc.namespace, alloc.job_id) in evaluations:
            continue
        job = snapshot.job(alloc.namespace, alloc.job_id)
        if job is not None:
            evaluations[(alloc.namespace, alloc.job_id)] = new_evaluations.for_job(
                job, "preemption", entropy=entropy, now_ns=now_ns
            )
    return list(evaluations.values())


def _without_needless_evictions(plan: Plan, table: NodeTable) -> Plan:
    """Drop the evictions of allocations that have already terminated."""
    terminated: set[str] = set()
    for stop in plan.stops:
        if stop.desired_status == "evict":
            alloc = table.alloc(stop.node_id, stop.alloc_id)
            if alloc is None or terminal(alloc):
                terminated.add(stop.alloc_id)
    if not terminated:
        return plan

    def cleaned(alloc: Allocation) -> Allocation:
        preempted = alloc.preempted_allocations or []
        if terminated.isdisjoint(preempted):
            return alloc
        return msgspec.structs.replace(
            alloc,
            preempted_allocations=[alloc_id for alloc_id in preempted if alloc_id not in terminated]
            or None,
        )

    return msgspec.structs.replace(
        plan,
        stops=[stop for stop in plan.stops if stop.alloc_id not in terminated],
        placements=[cleaned(alloc) for alloc in plan.placements],
    )


def _stale(
    snapshot: Snapshot, plan: Plan, table: NodeTable, node_id: str, node_plan: NodePlan
) -> str:
    """Return why a state change has made the plan stale for a node, or ""."""
    for alloc in node_plan.placements:
        present = table.alloc(node_id, alloc.id)
        if present is not None and server_terminal(present) and not server_terminal(alloc):
            return "allocation has already been evicted"
    for stop in node_plan.stops:
        if stop.desired_status == "evict" and not _may_evict(snapshot, plan, table, stop):
            return "allocation can no longer be evicted"
    return ""


def _has_neighbor_rules(snapshot: Snapshot, plan: Plan) -> bool:
    """Whether a `with_job` or `without_job` constraint concerns the plan's placements."""
    if plan.job is None or not plan.placements:
        return False
    job = snapshot.job(plan.job.namespace, plan.job.job_id)
    return job is not None and bool(snapshot.jobs_constraining(job.namespace, name_in_rules(job)))


def _nodes_with_wrong_neighbors(snapshot: Snapshot, plan: Plan) -> dict[str, str]:
    """Return why new allocations may no longer go to their nodes, by node ID, now that other jobs have moved."""
    if plan.job is None or not _has_neighbor_rules(snapshot, plan):
        return {}
    rules: dict[tuple[int, str], NeighborRules] = {}
    problems: dict[str, str] = {}
    for alloc in plan.placements:
        # The replacement of an old instance during a canary deployment has an earlier version.
        job = alloc.job or snapshot.job_version(alloc.namespace, alloc.job_id, plan.job.version)
        group = find_group(job, alloc.task_group)
        node = snapshot.node(alloc.node_id)
        if job is None or group is None or node is None or snapshot.alloc(alloc.id):
            continue
        key = (job.version, group.name)
        if key not in rules:
            rules[key] = NeighborRules(snapshot, job, group)
        if problem := rules[key].problem(node):
            problems[node.id] = problem
    return problems


def _reserved(
    reservations: Reservations, table: NodeTable, node_id: str, node_plan: NodePlan
) -> str:
    """Return whose reservation the plan's new allocations would use on a node, or ""."""
    row = table.row(node_id)
    new = [alloc for alloc in node_plan.placements if table.alloc(node_id, alloc.id) is None]
    if row is None or not new:
        return ""
    stopped = {stop.alloc_id for stop in node_plan.stops if stop.desired_status != "run"}
    live = [
        alloc for alloc in table.allocs(node_id) if not terminal(alloc) and alloc.id not in stopped
    ]
    added = ZERO
    for alloc in new:
        added = added.plus(size_of(usage(alloc)))
    return reservations.problem(node_id, row.have, live, owner_of(new[0]), added)


def _may_evict(snapshot: Snapshot, plan: Plan, table: NodeTable, stop: AllocStop) -> bool:
    alloc = table.alloc(stop.node_id, stop.alloc_id)
    job = None
    if plan.job is not None:
        job = snapshot.job_version(plan.job.namespace, plan.job.job_id, plan.job.version)
    return alloc is not None and job is not None and may_evict(job, alloc)


def _is_outdated(snapshot: Snapshot, plan: Plan) -> bool:
    evaluation = snapshot.eval(plan.eval_id)
    if evaluation is not None and evaluation.status in EVAL_TERMINAL:
        return True
    if plan.job is None:
        return False
    job = snapshot.job(plan.job.namespace, plan.job.job_id)
    return job is not None and job.create_index > plan.snapshot_index
