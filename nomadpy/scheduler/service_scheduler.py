"""Schedule service and batch jobs: reconcile, choose nodes, and build the plan."""

import functools
import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocationMetric,
    AllocDeploymentStatus,
    RescheduleTracker,
)
from nomadpy.models.allocations.handover import can_overlap, has_started
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.frameworks.framework import launched_by
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.jobs.stack_meta import SEED_JOB_PREFIX
from nomadpy.models.nodes.host_volume import index_of
from nomadpy.models.nodes.node import ALL_POOL, Node
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.build_decision import conclude
from nomadpy.scheduler.capacity.kept_room import KeptRooms
from nomadpy.scheduler.decision import Decision
from nomadpy.scheduler.distinct_updates import DistinctStays
from nomadpy.scheduler.job_nodes import in_datacenters, in_pool, with_location_constraints
from nomadpy.scheduler.node_avoidance import avoidance_for
from nomadpy.scheduler.offers.job_share import FAIR_SHARE, Contention, allowance
from nomadpy.scheduler.outcome import Outcome, spare_needless, warn_of_overloads
from nomadpy.scheduler.placement import volumes
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.feasibility import Feasibility, requirements
from nomadpy.scheduler.placement.group_placer import Choice, GroupPlacer
from nomadpy.scheduler.placement.neighbors import NeighborRules
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.placement.preemption import Preemptor
from nomadpy.scheduler.placement.remaining_quota import quota_room
from nomadpy.scheduler.placement.resource_request import Grant
from nomadpy.scheduler.planned_allocs import new_allocation, updated_in_place
from nomadpy.scheduler.reconcile.descriptions import UPDATING
from nomadpy.scheduler.reconcile.groups import GroupReconciler
from nomadpy.scheduler.reconcile.new_deployment import active_for
from nomadpy.scheduler.reconcile.reconciled import Placement, Reconciled
from nomadpy.scheduler.reconcile.reschedule import extended_tracker, penalty_nodes
from nomadpy.scheduler.reconcile.unreplaced import keep_unreplaced
from nomadpy.scheduler.resizes import Resizes
from nomadpy.scheduler.settings import effective_config, may_preempt
from nomadpy.scheduler.snapshot import Snapshot
from nomadpy.scheduler.waiting_groups import holds, withhold
from nomadpy.scheduler.waiting_work import awaits_only_runs, kept_rooms


def schedule_groups(
    evaluation: Evaluation,
    snapshot: Snapshot,
    *,
    now_ns: int,
    entropy: Entropy,
    table: NodeTable,
    dry_run: bool,
    contention: Contention | None = None,
    lane: Lane | None = None,
) -> Decision:
    """Return the decision for a service or batch job."""
    job = snapshot.job(evaluation.namespace, evaluation.job_id)
    attempt = functools.partial(
        _attempt, evaluation, snapshot, job, now_ns, entropy, table, contention, lane
    )
    desired, outcome = attempt(keeps_standby=True)
    if desired.has_standby and (outcome.failed or outcome.evicted):
        # The rest of the update needs the room of the instances that were standing by.
        _, outcome = attempt(keeps_standby=False)
    return conclude(
        evaluation, snapshot, job, outcome, now_ns=now_ns, entropy=entropy, dry_run=dry_run
    )


def _attempt(
    evaluation: Evaluation,
    snapshot: Snapshot,
    job: Job | None,
    now_ns: int,
    entropy: Entropy,
    table: NodeTable,
    contention: Contention | None,
    lane: Lane | None,
    *,
    keeps_standby: bool,
) -> tuple[Reconciled, Outcome]:
    """Reconcile a job with its allocations, and place what is missing."""
    allocs = list(snapshot.allocs_by_job(evaluation.namespace, evaluation.job_id))
    feasible, distinct = _StayCheck(job, snapshot), DistinctStays(job, allocs, snapshot)
    resizes = Resizes(job, snapshot, table)
    reconciler = GroupReconciler(
        job,
        evaluation,
        snapshot,
        lambda alloc, group: feasible(alloc, group) and distinct.admit(alloc),
        now_ns=now_ns,
        entropy=entropy,
        can_resize=resizes.admit,
        keeps_standby=keeps_standby,
    )
    desired = reconciler.reconcile(allocs)
    if launched_by(job):
        # The task of a framework is stopped like any allocation, but only its framework launches another.
        desired.placements, desired.destructive, desired.in_place = [], [], []
    wanted = list(desired.placements)
    held = holds(job, allocs, snapshot)
    missing: dict[str, int] = {}
    if job is not None and held.groups:
        versions = list(snapshot.job_versions(job.namespace, job.id))
        missing = withhold(desired, held.groups, versions)
    outcome = Outcome(
        updates=desired.updates,
        stops={stop.alloc_id: stop for stop in desired.stops},
        deployment=desired.deployment,
        new_deployment=desired.new_deployment,
        deployment_updates=desired.deployment_updates,
        follow_ups=desired.follow_ups,
        resizes=resizes.report,
        queued={group.name: 0 for group in (job.task_groups or () if job and not job.stop else ())},
    )
    if missing:
        outcome.hold(held, missing)
    if job is not None and not job.stop:
        _GroupPass(
            evaluation,
            snapshot,
            job,
            allocs,
            desired,
            outcome,
            now_ns,
            entropy,
            table,
            contention,
            lane,
        ).run(resizes)
        keep_unreplaced(outcome.stops, wanted, outcome.placements, snapshot)
        if outcome.failed and _holds_up_stack(job):
            outcome.awaits_runs = awaits_only_runs(evaluation, outcome, snapshot, table, now_ns)
    return desired, outcome


def _holds_up_stack(job: Job) -> bool:
    is_member = owning_stack(job) is not None and not job.dispatched
    return is_member or job.id.startswith(SEED_JOB_PREFIX)


class _StayCheck:
    """Checks whether an allocation's node still meets the job's requirements, ignoring capacity."""

    def __init__(self, job: Job | None, snapshot: Snapshot) -> None:
        self._job = job
        self._snapshot = snapshot
        # By group, and with per_alloc by the allocation's index.
        self._known: dict[tuple[str, int], Feasibility] = {}
        self._neighbors: dict[str, NeighborRules] = {}

    def __call__(self, alloc: Allocation, group: TaskGroup) -> bool:
        job, node = self._job, self._snapshot.node(alloc.node_id)
        if job is None or node is None or not in_datacenters(node.datacenter, job.datacenters):
            return False
        if not in_pool(job, node):
            return False
        index = index_of(alloc.name) if volumes.per_alloc(group) else 0
        known = self._known.get((group.name, index))
        if known is None:
            known = Feasibility(requirements(job, group, index))
            self._known[(group.name, index)] = known
        if group.name not in self._neighbors:
            self._neighbors[group.name] = NeighborRules(self._snapshot, job, group)
        return not (known.problem(node) or self._neighbors[group.name].problem(node))


_PlacerKey = tuple[str, int, int]
"""Group, version of the job, and the allocation's index where allocations differ by it."""


class _Version(msgspec.Struct, frozen=True):
    """What to place: a job version, its group, and the ID of its deployment, or ""."""

    job: Job
    group: TaskGroup
    deployment_id: str


class _GroupPass:
    """Finds nodes for the reconciler's placements and records the outcome."""

    def __init__(
        self,
        evaluation: Evaluation,
        snapshot: Snapshot,
        job: Job,
        allocs: Iterable[Allocation],
        wanted: Reconciled,
        outcome: Outcome,
        now_ns: int,
        entropy: Entropy,
        table: NodeTable,
        contention: Contention | None,
        lane: Lane | None,
    ) -> None:
        self._evaluation = evaluation
        self._snapshot = snapshot
        self._job = job
        self._allocs = allocs
        self._desired = wanted
        self._outcome = outcome
        self._now_ns = now_ns
        self._entropy = entropy
        self._table = table
        self._contention = contention
        self._lane = lane
        # How many more allocations the job's fair share allows, by group.
        self._allowed: dict[str, int] = {}
        self._config = effective_config(snapshot, job)
        # Keyed by group and version, because lost allocations are replaced at the previous version while canaries run.
        # With per_alloc, also by index, because each allocation requests its own volume.
        self._placers: dict[_PlacerKey, GroupPlacer] = {}
        self._preemptors: dict[_PlacerKey, Preemptor] = {}
        # With the nodes that were excluded at the time.
        self._rejected: set[tuple[_PlacerKey, frozenset[str]]] = set()
        self._avoidance = avoidance_for(job, snapshot, table, now_ns)
        self._claims: dict[str, volumes.GroupClaims] = {}
        self._present: dict[str, _Version] = {}
        self._quota = quota_room(
            job,
            snapshot,
            table,
            oversubscribe=self._config.memory_oversubscription_enabled,
        )
        # The latest simple allocation, used as the template for the next.
        self._draft: tuple[_Version, Grant, Allocation] | None = None
        # The new allocations, in the order in which they were placed.
        self._placed: list[Allocation] = []
        # An earlier version is placed in its own pool and datacenters.
        earlier = (self._version_for(p).job for p in wanted.placements if p.downgrade or p.former)
        self._spans_locations = any(
            (old.node_pool, old.datacenters) != (job.node_pool, job.datacenters) for old in earlier
        )

    def run(self, resizes: Resizes) -> None:
        """Update in place, then replace, then fill empty slots."""
        self._outcome.placements += updated_in_place(
            self._evaluation,
            self._job,
            self._desired.in_place,
            oversubscribe=self._config.memory_oversubscription_enabled,
            deployment=self._outcome.deployment,
            quota=self._quota,
        )
        if self._desired.destructive or self._desired.placements:
            self._place_all(resizes)
            if self._job.all_at_once and self._outcome.failed:
                self._withhold()
        self._start_progress_deadlines()

    def _place_all(self, resizes: Resizes) -> None:
        live = [alloc for alloc in self._allocs if not terminal(alloc)]
        scope = self._job
        if self._spans_locations:
            scope = msgspec.structs.replace(scope, node_pool=ALL_POOL, datacenters=None)
        view = self._table.view(scope)
        cluster = Cluster(self._snapshot, self._table, view, live, self._quota)
        resizes.count_in(cluster)
        by_id = {alloc.id: alloc for alloc in live}
        for stop in self._desired.stops:
            if stop.desired_status != "run" and stop.alloc_id in by_id:
                cluster.remove(by_id[stop.alloc_id])
        # Replacements first, because each frees capacity that a new allocation might otherwise take.
        placements = (*self._desired.destructive, *self._desired.placements)
        for new_in, neighbors in itertools.groupby(placements, _new_in_group):
            first, *rest = neighbors
            self._place(cluster, self._version_for(first), first)
            copied = self._place_copies(cluster, first, rest) if new_in and rest else 0
            for placement in rest[copied:]:
                self._place(cluster, self._version_for(placement), placement)
        if self._outcome.evicted:
            spare_needless(cluster, self._outcome)
        warn_of_overloads(cluster, self._outcome)
        for (name, *_), placer in self._placers.items():
            if name in self._outcome.no_node:
                self._outcome.feasibilities.append(placer.feasibility)

    def _place_copies(self, cluster: Cluster, first: Placement, placements: list[Placement]) -> int:
        """The fast path of `_place` for new slots that match their group's first. Returns how many were filled."""
        limited = self._quota is not None or self._contention is not None or first.group.volumes
        if limited or self._draft is None or first.group.name in self._outcome.failed:
            return 0
        version, grant, draft = self._draft
        if version.group is not first.group:
            return 0
        if self._avoidance is not None and self._avoidance.has_streaks(first.group):
            return 0
        choices = self._placers[first.group.name, self._job.version, 0].in_turn()
        copies: list[Allocation] = []
        for placement, (state, metrics) in zip(placements, choices, strict=False):
            copies.append(self._copy(draft, placement, state.node, metrics))
            cluster.place(state, copies[-1], grant.amount)
        self._outcome.placements += copies
        self._placed += copies
        return len(copies)

    def _copy(
        self, draft: Allocation, placement: Placement, node: Node, metrics: AllocationMetric
    ) -> Allocation:
        return msgspec.structs.replace(
            draft,
            id=self._entropy.uuid(),
            name=placement.name,
            node_id=node.id,
            node_name=node.name,
            metrics=metrics,
        )

    def _placer(self, cluster: Cluster, version: _Version, key: _PlacerKey) -> GroupPlacer:
        placer = self._placers.get(key)
        if placer is None:
            placer = self._placers[key] = GroupPlacer(
                cluster,
                with_location_constraints(version.job) if self._spans_locations else version.job,
                version.group,
                self._config,
                self._entropy,
                index=key[2],
                claims=self._claims_of(version.group),
                lane=self._lane,
                kept_rooms=self._kept_rooms if self._job.type == "batch" else dict,
            )
        return placer

    def _kept_rooms(self) -> KeptRooms:
        preempts = may_preempt(self._config, self._job.type)
        return kept_rooms(
            self._evaluation, self._snapshot, self._table, self._now_ns, preempts=preempts
        )

    def _claims_of(self, group: TaskGroup) -> volumes.GroupClaims:
        claims = self._claims.get(group.name)
        if claims is None:
            has_claims = volumes.claims_volumes(self._snapshot, self._job, group)
            leaving = [
                placement.previous.id
                for placement in (*self._desired.destructive, *self._desired.placements)
                if placement.previous is not None and has_claims
            ]
            claims = volumes.GroupClaims(self._snapshot, self._job, group.name, leaving)
            self._claims[group.name] = claims
        return claims

    def _version_for(self, placement: Placement) -> _Version:
        """Return the version to place. Allocations that are lost while canaries run use the last promoted version."""
        present = self._present.get(placement.group.name)
        if present is None:
            deployment_id = active_for(self._outcome.deployment, placement.group.name)
            present = _Version(self._job, placement.group, deployment_id)
            self._present[placement.group.name] = present
        if placement.former:
            return self._former_version(placement) or present
        if not placement.downgrade:
            return present
        return self._promoted_version(placement) or present

    def _former_version(self, placement: Placement) -> _Version | None:
        older = placement.previous.job if placement.previous else None
        group = find_group(older, placement.group.name) if older else None
        return None if older is None or group is None else _Version(older, group, "")

    def _promoted_version(self, placement: Placement) -> _Version | None:
        """Source: downgradedJobForPlacement, scheduler/generic_sched.go of Nomad."""
        job, name, snapshot = self._job, placement.group.name, self._snapshot
        min_version = (
            placement.previous.job.version if placement.previous and placement.previous.job else 0
        )
        for deployment in snapshot.deployments_by_job(job.namespace, job.id):
            state = (deployment.task_groups or {}).get(name)
            if state is None or deployment.job_create_index != job.create_index:
                continue
            if (
                state.promoted or not state.desired_canaries
            ) and deployment.job_version >= min_version:
                older = snapshot.job_version(job.namespace, job.id, deployment.job_version)
                group = find_group(older, name) if older else None
                if older is not None and group is not None:
                    return _Version(older, group, deployment.id)
        return self._former_version(placement)

    def _place(self, cluster: Cluster, version: _Version, place: Placement) -> None:
        name, group = place.group.name, version.group
        # The group's allocations are not identical, so one may fit where another did not.
        has_own_volumes = bool(group.volumes) and (
            volumes.per_alloc(group) or volumes.claims_volumes(self._snapshot, version.job, group)
        )
        index = index_of(place.name) if has_own_volumes and volumes.per_alloc(group) else 0
        key = (group.name, version.job.version, index)
        placer = self._placer(cluster, version, key)
        previous = place.previous
        if place.replaces and previous is not None:
            cluster.remove(previous)
        exceeded = self._quota.lacks(group) if self._quota is not None else []
        if exceeded:
            self._record_failure(name, placer, exceeded)
            if place.replaces and previous is not None:
                cluster.restore(previous)
            return
        beside = self._select_beside(cluster, placer, previous) if previous else None
        succeeds = previous is not None and (beside is not None or cluster.give_way(previous))
        penalties = penalty_nodes(previous) if previous else frozenset()
        preferred = _preferred_node(place)
        excluded: dict[str, str] = {}
        if self._avoidance is not None:
            failed = previous if place.rescheduled else None
            if not preferred:
                excluded = self._avoidance.excluded(group, failed, index)
            penalties |= self._avoidance.suspects(group)
            placer.avoid(excluded)
        rejection = (key, frozenset(excluded))
        if rejection in self._rejected and not (
            place.replaces or succeeds or has_own_volumes or self._allowed.get(name, 0) < 0
        ):
            # This version of the group was just rejected on every node, and nothing has been freed since.
            self._record_failure(name, placer)
            return
        if (
            self._contention is not None
            and previous is None
            and not place.canary
            and not self._take_share(self._contention, cluster, placer, name)
        ):
            self._record_failure(name, placer, reason=FAIR_SHARE)
            return
        choice = (
            beside
            or placer.select(
                penalties=penalties,
                preferred=preferred,
                previous=previous,
                index=index_of(place.name) if has_own_volumes else None,
            )
            or self._preempt(cluster, placer, version, key)
        )
        if choice is None:
            self._rejected.add(rejection)
            self._record_failure(name, placer)
            if place.replaces and previous is not None:
                cluster.restore(previous)
            cluster.end_turn()
            return
        if place.replaces and previous is not None:
            self._outcome.stops[previous.id] = AllocStop(
                alloc_id=previous.id, node_id=previous.node_id, description=UPDATING
            )
        alloc = self._build(place, version, choice)
        if choice.evicted:
            self._outcome.evict(name, alloc.id, choice.evicted)
        self._outcome.placements.append(alloc)
        self._placed.append(alloc)
        cluster.place(choice.state, alloc, choice.grant.amount)
        if self._avoidance is not None:
            self._avoidance.placed(group, alloc.node_id)
        if has_own_volumes:
            self._claims_of(group).take(alloc, group, choice.state.node)

    def _select_beside(
        self, cluster: Cluster, placer: GroupPlacer, previous: Allocation
    ) -> Choice | None:
        """Return room for a busy worker's replacement that does not depend on that worker's exit, if there is any."""
        is_busy = can_overlap(previous) and self._snapshot.runs_at_worker(previous.id) > 0
        if not is_busy or terminal(previous):
            return None
        cluster.restore(previous)
        choice = placer.select()
        cluster.remove(previous)
        return choice

    def _take_share(
        self, contention: Contention, cluster: Cluster, placer: GroupPlacer, name: str
    ) -> bool:
        """Count one more allocation against the job's fair share. Returns False if it is used up."""
        if name not in self._allowed:
            planned = [*self._table.assumed, *((None, alloc) for alloc in self._placed)]
            self._allowed[name] = allowance(contention, cluster, self._job, placer, planned)
        self._allowed[name] -= 1
        return self._allowed[name] >= 0

    def _withhold(self) -> None:
        """Place nothing from a gang (all_at_once) that does not fit entirely, and keep whatever it would have displaced."""
        outcome = self._outcome
        missing = ", ".join(f'"{name}"' for name in outcome.failed)
        withheld = {alloc.id for alloc in self._placed}
        placers = {name: placer for (name, *_), placer in self._placers.items()}
        outcome.placements = [alloc for alloc in outcome.placements if alloc.id not in withheld]
        outcome.take_back_evictions()
        for alloc in self._placed:
            replaced = outcome.stops.get(alloc.previous_allocation)
            if replaced is not None and replaced.description == UPDATING:
                del outcome.stops[alloc.previous_allocation]
            name = alloc.task_group
            outcome.queued[name] = outcome.queued.get(name, 0) + 1
            known = outcome.failed.get(name)
            if known is None:
                outcome.failed[name] = placers[name].withheld(
                    f"all_at_once: no room for group {missing}"
                )
            else:
                outcome.failed[name] = msgspec.structs.replace(
                    known, coalesced_failures=known.coalesced_failures + 1
                )
        # Any of the groups may be the one that makes way for another, so a node for any of them may help.
        if outcome.no_node:
            outcome.feasibilities = [placer.feasibility for placer in self._placers.values()]

    def _preempt(
        self, cluster: Cluster, placer: GroupPlacer, version: _Version, key: _PlacerKey
    ) -> Choice | None:
        """Preempt lower-priority jobs, if that is allowed."""
        if not may_preempt(self._config, self._job.type):
            return None
        preemptor = self._preemptors.get(key)
        if preemptor is None:
            preemptor = self._preemptors[key] = Preemptor(cluster, version.job, placer)
        return preemptor.choose()

    def _record_failure(
        self, name: str, placer: GroupPlacer, exceeded: list[str] | None = None, *, reason: str = ""
    ) -> None:
        """Record an unfilled slot.

        exceeded: the exceeded quota limits, or None if no node is suitable. reason: the cause when nodes do have
        capacity.
        """
        if exceeded is None:
            self._outcome.no_node.add(name)
        elif self._quota is not None:
            self._outcome.quota = self._quota.name
        failed: dict[str, AllocationMetric] = self._outcome.failed
        self._outcome.queued[name] = self._outcome.queued.get(name, 0) + 1
        known = failed.get(name)
        if known is None and reason:
            failed[name] = placer.withheld(reason)
        elif known is None:
            failed[name] = placer.failure() if exceeded is None else placer.over_quota(exceeded)
        else:
            failed[name] = msgspec.structs.replace(
                known, coalesced_failures=known.coalesced_failures + 1
            )

    def _build(self, placement: Placement, version: _Version, choice: Choice) -> Allocation:
        previous, group = placement.previous, version.group
        is_simple = (
            previous is None
            and not placement.canary
            and not choice.evicted
            and version.job is self._job
        )
        draft = self._draft
        if is_simple and draft is not None and draft[0] is version and draft[1] is choice.grant:
            return self._copy(draft[2], placement, choice.state.node, choice.metrics)
        tracker: RescheduleTracker | None = None
        if previous is not None:
            tracker = previous.reschedule_tracker
            if placement.rescheduled:
                tracker = extended_tracker(previous, group.reschedule_policy, self._now_ns)
            elif placement.replaces:
                tracker = None
        alloc = new_allocation(
            self._evaluation,
            version.job,
            group.name,
            placement.name,
            choice,
            alloc_id=self._entropy.uuid(),
            deployment_id=version.deployment_id,
            previous_id=previous.id if previous is not None else "",
            tracker=tracker,
        )
        if placement.canary:
            alloc = msgspec.structs.replace(
                alloc, deployment_status=AllocDeploymentStatus(canary=True)
            )
        if version.job is not self._job:
            alloc = msgspec.structs.replace(alloc, job=version.job)
        if is_simple:
            self._draft = (version, choice.grant, alloc)
        return alloc

    def _start_progress_deadlines(self) -> None:
        """Start each group's progress deadline in a new deployment with its first allocation."""
        deployment = self._outcome.deployment
        if deployment is None or not self._outcome.new_deployment:
            return
        started_groups = {
            alloc.task_group
            for alloc in self._outcome.placements
            if alloc.deployment_id == deployment.id
        }
        groups = {
            name: msgspec.structs.replace(
                state, require_progress_by=gotime.from_ns(self._now_ns + state.progress_deadline)
            )
            if name in started_groups and state.progress_deadline
            else state
            for name, state in (deployment.task_groups or {}).items()
        }
        self._outcome.deployment = msgspec.structs.replace(deployment, task_groups=groups)


def _new_in_group(placement: Placement) -> str:
    """Return the group name for an ordinary slot with no previous allocation, and otherwise ""."""
    special = (
        placement.previous is not None
        or placement.canary
        or placement.downgrade
        or placement.former
    )
    return "" if special else placement.group.name


def _preferred_node(placement: Placement) -> str:
    """Return the target of a rebalancing move, or the previous allocation's node if the ephemeral disk is sticky."""
    previous, disk = placement.previous, placement.group.ephemeral_disk
    transition = previous.desired_transition if previous is not None else None
    if transition is not None and transition.target_node_id:
        return transition.target_node_id
    if previous is None or disk is None or not disk.sticky:
        return ""
    # After a failure, another node is the better choice, but only if the data can follow.
    if placement.rescheduled and (disk.migrate or not has_started(previous)):
        return ""
    return previous.node_id
