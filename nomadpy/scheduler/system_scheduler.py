"""Schedule system and sysbatch jobs: one allocation of each group on every node that can run it."""

from collections.abc import Callable, Container

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocationMetric,
    AllocDeploymentStatus,
    RescheduleTracker,
)
from nomadpy.models.allocations.handover import keeps_disk
from nomadpy.models.allocations.serving import not_serving
from nomadpy.models.allocations.terminal_status import stopping, terminal
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.build_decision import conclude
from nomadpy.scheduler.decision import DELAYED_RESCHEDULING, Decision, follow_up
from nomadpy.scheduler.distinct_updates import DistinctStays
from nomadpy.scheduler.job_nodes import in_datacenters
from nomadpy.scheduler.outcome import Outcome, spare_needless, warn_of_overloads
from nomadpy.scheduler.placement.cluster import Cluster, NodeState
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.placement.preemption import Preemptor
from nomadpy.scheduler.placement.remaining_quota import quota_room
from nomadpy.scheduler.planned_allocs import new_allocation, updated_in_place
from nomadpy.scheduler.reconcile.alloc_sets import is_unproven
from nomadpy.scheduler.reconcile.descriptions import UPDATING
from nomadpy.scheduler.reconcile.nodes import NodeWork, reconcile_nodes, stop_surplus
from nomadpy.scheduler.reconcile.reschedule import delay, extended_tracker, next_attempt, policy_of
from nomadpy.scheduler.reconcile.system_rollout import Rollout
from nomadpy.scheduler.reconcile.unreplaced import keep_with_volumes
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.resizes import Resizes
from nomadpy.scheduler.settings import effective_config, may_preempt
from nomadpy.scheduler.snapshot import Snapshot
from nomadpy.scheduler.waiting_groups import holds, withhold_nodes

_ROLLING = "rolling-update"


def schedule_nodes(
    evaluation: Evaluation,
    snapshot: Snapshot,
    *,
    now_ns: int,
    entropy: Entropy,
    table: NodeTable,
    dry_run: bool,
) -> Decision:
    """Return the decision for a system or sysbatch job."""
    job = snapshot.job(evaluation.namespace, evaluation.job_id)
    allocs = list(snapshot.allocs_by_job(evaluation.namespace, evaluation.job_id))
    outcome = Outcome(
        updates={},
        queued={group.name: 0 for group in (job.task_groups or () if job and not job.stop else ())},
    )
    _NodePass(evaluation, snapshot, job, allocs, outcome, now_ns, entropy, table).run()
    return conclude(
        evaluation, snapshot, job, outcome, now_ns=now_ns, entropy=entropy, dry_run=dry_run
    )


def _predecessors(job: Job, allocs: list[Allocation]) -> dict[tuple[str, str], Allocation]:
    """Return the last allocation by node and group, where a new one must wait for a task or inherit a disk."""
    ordered = sorted(allocs, key=lambda alloc: (alloc.create_index, alloc.id))
    latest = {(alloc.node_id, alloc.task_group): alloc for alloc in ordered}
    occupied = {(alloc.node_id, alloc.task_group) for alloc in allocs if stopping(alloc)}
    return {
        key: alloc
        for key, alloc in latest.items()
        if key in occupied or (keeps_disk(alloc) and alloc.create_index > job.create_index)
    }


class _NodePass:
    """Applies the node reconciler's results, one node at a time."""

    def __init__(
        self,
        evaluation: Evaluation,
        snapshot: Snapshot,
        job: Job | None,
        allocs: list[Allocation],
        outcome: Outcome,
        now_ns: int,
        entropy: Entropy,
        table: NodeTable,
    ) -> None:
        self._evaluation = evaluation
        self._snapshot = snapshot
        self._job = job
        self._allocs = allocs
        self._outcome = outcome
        self._now_ns = now_ns
        self._entropy = entropy
        self._table = table
        self._preemptors: dict[str, Preemptor] = {}
        self._rollout = Rollout(job, allocs, snapshot, evaluation, now_ns=now_ns, entropy=entropy)

    def run(self) -> None:
        """Run the pass and record its outcome."""
        job = self._job
        if job is None or job.stop:
            work = reconcile_nodes(
                job, {}, self._allocs, self._snapshot, lambda *_: False, self._next_try
            )
            self._stop(work)
            self._outcome.deployment_updates = self._rollout.updates
            self._annotate(work, {}, {}, {})
            return
        live = [alloc for alloc in self._allocs if not terminal(alloc)]
        view = self._table.view(job)
        config = effective_config(self._snapshot, job)
        oversubscribe = config.memory_oversubscription_enabled
        quota = quota_room(job, self._snapshot, self._table, oversubscribe=oversubscribe)
        cluster = Cluster(self._snapshot, self._table, view, live, quota)
        placers = {
            group.name: GroupPlacer(cluster, job, group, config, self._entropy)
            for group in job.task_groups or ()
        }

        if may_preempt(config, job.type):
            self._preemptors = {
                name: Preemptor(cluster, job, placer) for name, placer in placers.items()
            }

        def feasible(node: Node, group: str) -> bool:
            return in_datacenters(node.datacenter, job.datacenters) and not placers[
                group
            ].feasibility.problem(node)

        targets = {row.node.id: row.node for row in view.rows}
        resizes = Resizes(job, self._snapshot, self._table)
        work = reconcile_nodes(
            job, targets, self._allocs, self._snapshot, feasible, self._next_try, resizes.admit
        )
        resizes.count_in(cluster)
        self._outcome.resizes = resizes.report
        stop_surplus(work, DistinctStays(job, live, self._snapshot).admit)
        held = holds(job, self._allocs, self._snapshot)
        missing = withhold_nodes(work, held.groups) if held.groups else {}
        if missing:
            self._outcome.hold(held, missing)
        self._stop(work)
        keep_with_volumes(self._outcome.stops, job, live, self._snapshot)
        self._delay(job, work)
        if self._rollout.retried:
            self._adopt(job, work)
        by_id = {alloc.id: alloc for alloc in live}
        for alloc_id in self._outcome.stops:
            if alloc_id in by_id:
                cluster.remove(by_id[alloc_id])
        chosen, canaries = self._choose(job, work, targets)
        self._outcome.placements += updated_in_place(
            self._evaluation,
            job,
            work.in_place,
            oversubscribe=oversubscribe,
            deployment=self._rollout.deployment,
            quota=quota,
        )
        replaced: dict[str, int] = {}
        for alloc in chosen:
            group = alloc.task_group
            replaced[group] = replaced.get(group, 0) + 1
            self._replace(cluster, placers[group], job, alloc, canary=group in canaries)
        placed = self._place_missing(cluster, placers, job, work, canaries)
        if self._outcome.evicted:
            spare_needless(cluster, self._outcome)
        warn_of_overloads(cluster, self._outcome)
        running_groups = {alloc.task_group for alloc in live if alloc.id not in self._outcome.stops}
        for task_group in job.task_groups or ():
            name = task_group.name
            if task_group.count > 0 and name not in running_groups:
                self._report_no_nodes(placers[name], name, targets, feasible)
        for name in self._outcome.failed:
            if name in self._outcome.no_node:
                self._outcome.feasibilities.append(placers[name].feasibility)
        self._conclude_rollout()
        self._annotate(work, replaced, placed, canaries)

    def _place_missing(
        self,
        cluster: Cluster,
        placers: dict[str, GroupPlacer],
        job: Job,
        work: NodeWork,
        canaries: Container[str],
    ) -> dict[str, int]:
        """Return how many placements were tried for each group."""
        groups = {group.name: group for group in job.task_groups or ()}
        placed: dict[str, int] = {}
        predecessors = _predecessors(job, self._allocs) if work.places else {}
        for placement in work.places:
            previous = placement.previous or predecessors.get((placement.node_id, placement.group))
            placed[placement.group] = placed.get(placement.group, 0) + 1
            tracker = None
            if placement.rescheduled and placement.previous is not None:
                policy = policy_of(job, groups[placement.group])
                tracker = extended_tracker(placement.previous, policy, self._now_ns)
            self._place(
                cluster,
                placers[placement.group],
                job,
                placement.group,
                placement.node_id,
                previous.id if previous is not None else "",
                canary=placement.group in canaries,
                tracker=tracker,
            )
        return placed

    def _choose(
        self, job: Job, work: NodeWork, targets: dict[str, Node]
    ) -> tuple[list[Allocation], dict[str, int]]:
        """Return the allocations to replace now, and the canary count per group."""
        chosen: list[Allocation] = []
        canaries: dict[str, int] = {}
        without_deployment: list[Allocation] = []
        if len(work.destructive) > 1:
            unhealthy = not_serving(
                work.destructive, self._snapshot.services_by_job(job.namespace, job.id)
            )
            work.destructive.sort(key=lambda alloc: alloc.id not in unhealthy)
        for group in job.task_groups or ():
            name = group.name
            old = [alloc for alloc in work.destructive if alloc.task_group == name]
            if job.type != "system" or group.update is None or group.update.max_parallel <= 0:
                without_deployment += old
                continue
            placing = sum(placement.group == name for placement in work.places)
            retried = [placement.previous for placement in work.places if placement.rescheduled]
            failed = [
                alloc
                for alloc in (*work.failed, *retried)
                if alloc is not None and alloc.task_group == name
            ]
            existing = sum(
                alloc.task_group == name
                and not terminal(alloc)
                and alloc.id not in self._outcome.stops
                and alloc.node_id in targets
                for alloc in self._allocs
            )
            now, as_canaries = self._rollout.plan(
                group,
                nodes=placing + existing + sum(alloc.task_group == name for alloc in work.failed),
                placing=placing,
                failed=failed,
                in_place=any(alloc.task_group == name for alloc in work.in_place),
                destructive=old,
            )
            chosen += now
            if as_canaries:
                canaries[name] = len(now)
        return [*without_deployment[: self._roll(job, without_deployment)], *chosen], canaries

    def _adopt(self, job: Job, work: NodeWork) -> None:
        """Add running allocations to the new deployment, which reevaluates their health."""
        unfinished = {placement.group for placement in work.places}
        unfinished.update(alloc.task_group for alloc in work.destructive)
        unfinished.update(
            alloc.task_group for alloc in self._allocs if is_unproven(alloc, self._rollout.retried)
        )
        for alloc in self._allocs:
            if (
                alloc.task_group in unfinished
                and not terminal(alloc)
                and alloc.id not in self._outcome.stops
                and same_version(alloc.job, job)
            ):
                work.in_place.append(alloc)
                work.ignored[alloc.task_group] -= 1

    def _next_try(self, alloc: Allocation, group: TaskGroup) -> int | None:
        """Return when to replace a failed allocation: 0 for now, None for never, or a time in nanoseconds."""
        transition, deployment = alloc.desired_transition, self._rollout.deployment
        if transition is not None and transition.force_reschedule:
            return 0
        if alloc.deployment_id == self._rollout.retried != "":
            return 0
        if (
            deployment is not None
            and deployment.status in ("paused", "failed")
            and alloc.deployment_id == deployment.id
        ):
            return None
        assert self._job is not None, "a deleted job has no replacements"
        policy = policy_of(self._job, group)
        return next_attempt(alloc, policy, self._evaluation.id, self._now_ns)

    def _delay(self, job: Job, work: NodeWork) -> None:
        """Create follow-up evaluations that replace failed allocations after their delay."""

        def due(when_ns: int) -> Evaluation:
            evaluation = self._follow_up(
                job, "alloc-reschedule", DELAYED_RESCHEDULING, gotime.from_ns(when_ns)
            )
            self._outcome.follow_ups.append(evaluation)
            return evaluation

        for mark in delay(work.later, due):
            self._outcome.stops[mark.alloc_id] = mark

    def _follow_up(self, job: Job, trigger: str, description: str, wait_until: str) -> Evaluation:
        return follow_up(
            self._evaluation,
            trigger=trigger,
            description=description,
            wait_until=wait_until,
            job_modify_index=job.modify_index,
            snapshot_index=self._snapshot.index,
            now_ns=self._now_ns,
            entropy=self._entropy,
        )

    def _conclude_rollout(self) -> None:
        outcome, rollout = self._outcome, self._rollout
        rollout.started(
            alloc.task_group
            for alloc in outcome.placements
            if rollout.deployment is not None and alloc.deployment_id == rollout.deployment.id
        )
        rollout.conclude(failed=bool(outcome.failed))
        outcome.deployment = rollout.deployment
        outcome.new_deployment = rollout.is_new
        outcome.deployment_updates = rollout.updates

    def _stop(self, work: NodeWork) -> None:
        for stop in work.stops:
            self._outcome.stops[stop.alloc_id] = stop

    def _roll(self, job: Job, destructive: list[Allocation]) -> int:
        """Return how many allocations to replace now. A follow-up evaluation continues after `stagger`."""
        update = job.update
        if update is None or update.max_parallel <= 0 or len(destructive) <= update.max_parallel:
            return len(destructive)
        due = gotime.from_ns(self._now_ns + update.stagger) if update.stagger else ZERO_TIME
        self._outcome.follow_ups.append(self._follow_up(job, _ROLLING, "", due))
        return update.max_parallel

    def _replace(
        self,
        cluster: Cluster,
        placer: GroupPlacer,
        job: Job,
        alloc: Allocation,
        *,
        canary: bool,
    ) -> None:
        cluster.remove(alloc)
        cluster.give_way(alloc)
        if self._place(
            cluster, placer, job, alloc.task_group, alloc.node_id, alloc.id, canary=canary
        ):
            self._outcome.stops[alloc.id] = AllocStop(
                alloc_id=alloc.id, node_id=alloc.node_id, description=UPDATING
            )
        else:
            cluster.restore(alloc)

    def _place(
        self,
        cluster: Cluster,
        placer: GroupPlacer,
        job: Job,
        group: str,
        node_id: str,
        previous_id: str,
        *,
        canary: bool = False,
        tracker: RescheduleTracker | None = None,
    ) -> bool:
        state = cluster.get(node_id)
        if state is None:
            return False
        task_group = find_group(job, group)
        if cluster.quota is not None and task_group is not None:
            exceeded = cluster.quota.lacks(task_group)
            if exceeded:
                self._outcome.quota = cluster.quota.name
                self._count_failure(group, placer.over_quota(exceeded))
                return False
        choice = placer.try_node(state)
        if choice is None and group in self._preemptors:
            choice = self._preemptors[group].choose(state)
        if choice is None:
            # A node ruled out by distinct_* constraints is treated like an infeasible node.
            if placer.is_exhausted(state) or placer.volumes.problem(state):
                self._record_exhausted(placer, group, state)
            return False
        alloc = new_allocation(
            self._evaluation,
            job,
            group,
            f"{job.id}.{group}[0]",
            choice,
            alloc_id=self._entropy.uuid(),
            deployment_id=self._rollout.part_of(group),
            previous_id=previous_id,
            tracker=tracker,
        )
        if canary:
            alloc = msgspec.structs.replace(
                alloc, deployment_status=AllocDeploymentStatus(canary=True)
            )
        self._outcome.evict(group, alloc.id, choice.evicted)
        self._outcome.placements.append(alloc)
        cluster.place(state, alloc, choice.grant.amount)
        return True

    def _report_no_nodes(
        self,
        placer: GroupPlacer,
        group: str,
        targets: dict[str, Node],
        feasible: Callable[[Node, str], bool],
    ) -> None:
        """Infeasible nodes are not a failure unless no node is feasible."""
        if group not in self._outcome.failed and not any(
            feasible(node, group) for node in targets.values()
        ):
            self._outcome.failed[group] = placer.failure()
            self._outcome.no_node.add(group)

    def _record_exhausted(self, placer: GroupPlacer, group: str, state: NodeState) -> None:
        """Record a node that is out of capacity."""
        self._outcome.no_node.add(group)
        self._count_failure(group, placer.node_failure(state))

    def _count_failure(self, group: str, metric: AllocationMetric) -> None:
        """Record an unfilled slot. Metrics are summed across nodes."""
        self._outcome.queued[group] = self._outcome.queued.get(group, 0) + 1
        known = self._outcome.failed.get(group)
        if known is not None:
            dimensions = dict(known.dimension_exhausted or {})
            for name, number in (metric.dimension_exhausted or {}).items():
                dimensions[name] = dimensions.get(name, 0) + number
            metric = msgspec.structs.replace(
                known,
                nodes_evaluated=known.nodes_evaluated + metric.nodes_evaluated,
                nodes_exhausted=known.nodes_exhausted + metric.nodes_exhausted,
                dimension_exhausted=dimensions or None,
                quota_exhausted=known.quota_exhausted or metric.quota_exhausted,
                resources_exhausted=known.resources_exhausted or metric.resources_exhausted,
                coalesced_failures=known.coalesced_failures + 1,
            )
        self._outcome.failed[group] = metric

    def _annotate(
        self,
        work: NodeWork,
        replaced: dict[str, int],
        placed: dict[str, int],
        canaries: dict[str, int],
    ) -> None:
        names = {group.name for group in (self._job.task_groups or ())} if self._job else set()
        names |= {alloc.task_group for alloc in self._allocs}
        ignored = dict(work.ignored)
        for alloc in work.destructive:
            ignored[alloc.task_group] = ignored.get(alloc.task_group, 0) + 1
        in_place: dict[str, int] = {}
        for alloc in work.in_place:
            in_place[alloc.task_group] = in_place.get(alloc.task_group, 0) + 1
        for name in sorted(names):
            self._outcome.updates[name] = DesiredUpdates(
                ignore=ignored.get(name, 0) - replaced.get(name, 0),
                place=placed.get(name, 0),
                migrate=work.migrated.get(name, 0),
                stop=work.stopped.get(name, 0),
                in_place_update=in_place.get(name, 0),
                destructive_update=0 if name in canaries else replaced.get(name, 0),
                canary=canaries.get(name, 0),
            )
