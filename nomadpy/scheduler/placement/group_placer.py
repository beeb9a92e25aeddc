"""Choose the best node in the cluster for each allocation of one task group.

The node ranking for the group's request is cached between passes (node_ranking.py). A pass rescores only the nodes
that differ from the cache: those affected by its own stops and placements, and those running the job's other
allocations. Ports are checked only on the chosen node; if they are in use, the next-best node is tried.
"""

from collections.abc import Callable, Collection, Iterator, Mapping

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocationMetric, NodeScoreMeta
from nomadpy.models.cluster.operator import GPU_AWARE, SchedulerConfiguration
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.scheduling.precedence import KEPT_ROOM, KEPT_TURN
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.capacity.errors import GrantError
from nomadpy.scheduler.capacity.fit import Amount
from nomadpy.scheduler.capacity.kept_room import KeptRoom, KeptRooms
from nomadpy.scheduler.capacity.reservations import Reservations, owner_of, size_of
from nomadpy.scheduler.placement.cluster import Cluster, NodeState
from nomadpy.scheduler.placement.distinct import DistinctRules, SpreadScore
from nomadpy.scheduler.placement.feasibility import nodes_under_pressure, requirements
from nomadpy.scheduler.placement.neighbors import NeighborRules, on_nodes
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.placement.node_ranking import Wanted, node_ranking
from nomadpy.scheduler.placement.outside_load import Appetite, appetite_of, weigh
from nomadpy.scheduler.placement.ranking import (
    ALLOCATION_SPREAD,
    BINPACK,
    DEVICES,
    JOB_ANTI_AFFINITY,
    NODE_AFFINITY,
    OUTSIDE_LOAD,
    RESCHEDULE_PENALTY,
    anti_affinity,
    combine,
)
from nomadpy.scheduler.placement.rejections import Refusals, summed
from nomadpy.scheduler.placement.resource_request import Grant, GroupAsk
from nomadpy.scheduler.placement.score_order import Order, SpreadOrder
from nomadpy.scheduler.placement.volumes import Aim, GroupClaims, VolumeRules, claims_volumes

_TOP_SCORES = 5


class Choice(msgspec.Struct, frozen=True):
    """The node chosen for one allocation, the resources granted, and the placement metrics.

    `evicted` lists preempted allocations.
    """

    state: NodeState
    grant: Grant
    metrics: AllocationMetric
    evicted: tuple[Allocation, ...] = ()


class GroupPlacer:
    """Places one group's allocations, one at a time, during a single pass."""

    def __init__(
        self,
        cluster: Cluster,
        job: Job,
        group: TaskGroup,
        config: SchedulerConfiguration,
        entropy: Entropy,
        *,
        index: int = 0,
        claims: GroupClaims | None = None,
        lane: Lane | None = None,
        kept_rooms: Callable[[], KeptRooms] = dict,
    ) -> None:
        """index: the index of the allocations to place, for per_alloc. claims: the group's volume claims in this pass.

        kept_rooms: returns the capacity to leave to other jobs. It is called only if a node has capacity.
        """
        self._cluster = cluster
        self._job = job
        self._group = group
        self._entropy = entropy
        self.ask = GroupAsk(group, oversubscribe=config.memory_oversubscription_enabled)
        self._distinct = DistinctRules(job, group)
        self._neighbors = NeighborRules(cluster.snapshot, job, group)
        self._spread = SpreadScore(job, group)
        self._distincts, self._spreads = bool(self._distinct), bool(self._spread)
        self._claims = claims or GroupClaims(cluster.snapshot, job, group.name)
        self.volumes = VolumeRules(cluster.snapshot, job, group, index, self._claims)
        self._sticky = claims_volumes(cluster.snapshot, job, group)
        self._reservations = Reservations(cluster.snapshot)
        for node, name in cluster.job_allocs.values():
            self._distinct.count(node, name, 1)
            self._spread.count(node, name, 1)

        affinities = [*(job.affinities or ()), *(group.affinities or ())]
        for task in group.tasks or ():
            affinities.extend(task.affinities or ())
        self._appetite = Appetite()
        if config.memory_oversubscription_enabled or group.name in cluster.expected_overuse:
            self._appetite = appetite_of(job, group, cluster)
        self._has_appetite = self._appetite != Appetite()
        has_load = cluster.view.has_unreserved_load or self._has_appetite
        self._weighs_load = has_load and not config.ignore_outside_load
        request = Wanted(
            requirements(job, group, index),
            tuple(on_nodes(cluster.snapshot, job, affinity) for affinity in affinities),
            config.scheduler_algorithm,
            self.ask,
            cluster.view.per_device() if config.scheduler_algorithm == GPU_AWARE else None,
            # A lane must not outweigh the job's own preferences, nor fragment devices.
            None if affinities or self.ask.devices else lane,
            self._appetite if self._weighs_load else None,
        )
        known = node_ranking(cluster.view, request)
        if request.lane and job.type == "service" and not known.lane_has(group.count):
            # In so small a lane, the instances of the service would share nodes.
            request = msgspec.structs.replace(request, lane=None)
            known = node_ranking(cluster.view, request)
        self._kept = kept_rooms() if known.order.keys else {}
        self._rules = bool(
            self._distincts
            or self._neighbors
            or self.volumes
            or self._reservations.by_node
            or self._kept
        )
        self._avoided: Mapping[str, str] = {}
        self.feasible = known.feasible
        self._packing = request.score_in_lane
        self._requirements = request
        self.feasibility = known.feasibility.copy()
        self._filtered = known.filtered
        self._affinity = known.affinity
        self._packing_only = not (self._affinity or self._spreads or self.ask.prefers_devices)
        self._excluded = Refusals()
        self._penalized: frozenset[int] = frozenset()
        # The cached ranking applies to nodes that are not in `_moved`, and `_rescored` to those that are.
        self._moved: set[int] = set()
        self._rescored = Order()
        # Each node's metrics and score components, cached until it is rescored.
        self._reported_scores: dict[int, NodeScoreMeta] = {}
        self._scored: dict[int, dict[str, float]] = {}
        self._by_use: dict[tuple[float, ...], tuple[float, dict[str, float]]] = {}
        # The metrics other than scores, and the rejection change count when they were computed.
        self._metric: tuple[tuple[int, int, int], AllocationMetric] | None = None
        self._passed = 0  # how many of the ranking's leading keys have moved
        self._ranked = SpreadOrder()
        self._log_position = len(cluster.log)
        if self._spread or self._distinct.limits:
            # One node's obstacles may depend on any other node.
            self._base: list[tuple[float, int]] = []
            self._exhausted = Refusals()
            to_rescore = known.feasible
        else:
            self._base = known.order.keys
            self._exhausted = Refusals(known.exhausted)
            to_rescore = cluster.touched()
        for index in to_rescore:
            if not self._filtered.reason(index):
                self._refresh(index)

    def select(
        self,
        penalties: Collection[str] = (),
        preferred: str = "",
        previous: Allocation | None = None,
        index: int | None = None,
    ) -> Choice | None:
        """Return the best node that has capacity, or None.

        penalties: nodes to avoid if possible. preferred: a node to use if the allocation fits there at all.
        previous: the allocation being replaced, whose sticky volumes it inherits. index: the one in its name.
        The caller must notify the cluster when it places the choice.
        """
        if not self._sticky:
            return self._select(penalties, preferred)
        for target in self._claims.aims(self._group, previous, index):
            self.aim_at(target)
            choice = self._select(penalties, preferred)
            if choice is not None:
                return choice
        return None

    def in_turn(self) -> Iterator[tuple[NodeState, AllocationMetric]]:
        """Yield the choices of repeated `select` calls, faster. Yields nothing for a group with rules or per-allocation
        grants.

        Between iterations, the caller must place one allocation on the node and change nothing else.
        """
        if self._rules or self._spreads or self._sticky or self.ask.shared_grant is None:
            return
        self._catch_up()
        while top := self._top():
            index = top[0][1]
            yield self._cluster.state(index), self._metrics(top)
            self._log_position += 1
            self._refresh(index)

    def avoid(self, reasons: Mapping[str, str]) -> None:
        """Exclude these nodes from now on, in place of those of the last call. reasons: by node ID."""
        if reasons == self._avoided:
            return
        affected = sorted({*reasons, *self._avoided})
        self._avoided = reasons
        self._rules = True
        for state in map(self._cluster.get, affected):
            if state is not None and not self._filtered.reason(state.index):
                self._refresh(state.index)

    def expect_newcomer(self) -> None:
        """Evaluate nodes from now on for an allocation that has no predecessor."""
        if self._sticky:
            self.aim_at(self._claims.aims(self._group, None)[-1])

    def aim_at(self, aim: Aim) -> None:
        """Accept only these sticky volumes from now on."""
        if aim != self.volumes.aim:
            self.volumes.aim = aim
            for index in self._excluded.places():
                self._refresh(index)

    def _select(self, penalties: Collection[str], preferred: str) -> Choice | None:
        self._catch_up()
        if not penalties and not preferred:
            return self._select_best()
        if preferred:
            state = self._cluster.get(preferred)
            if state is not None:
                choice = self.try_node(state)
                if choice is not None:
                    return choice
        penalized = [
            state.index
            for state in map(self._cluster.get, sorted(penalties))
            if state is not None and not self._filtered.reason(state.index)
        ]
        self._penalized = frozenset(penalized)
        for index in penalized:
            self._refresh(index)
        choice = self._select_best()
        self._penalized = frozenset()
        for index in penalized:
            self._refresh(index)
        return choice

    def try_node(self, state: NodeState) -> Choice | None:
        """Choose this specific node, or return None if it cannot hold one of the group's allocations."""
        self._catch_up()
        index = state.index
        problem = self._rule(state) if self._rules else ""
        if problem:
            self._excluded.add(index, state.node, problem)
            self._retire(index)
            return None
        if self._filtered.reason(index) or self._exhausted.reason(index):
            return None
        grant = self._grant(state)
        if grant is None:
            return None
        return Choice(state, grant, self._metrics([(-self._score(state), index)]))

    def failure(self) -> AllocationMetric:
        """Return why no node could be chosen."""
        self._catch_up()
        metrics, view = self._metrics([]), self._cluster.view
        if view.under_pressure is None:
            view.under_pressure = nodes_under_pressure(self._cluster.snapshot, self._job)
        if not view.under_pressure:
            return metrics
        count = sum(view.under_pressure.values())
        return msgspec.structs.replace(
            metrics,
            nodes_evaluated=metrics.nodes_evaluated + count,
            nodes_filtered=metrics.nodes_filtered + count,
            constraint_filtered={**(metrics.constraint_filtered or {}), **view.under_pressure},
        )

    def over_quota(self, limits: list[str]) -> AllocationMetric:
        """Return a failure caused by a quota, regardless of node capacity. limits: the exceeded limits."""
        view = self._cluster.view
        return AllocationMetric(
            nodes_evaluated=len(view.rows),
            nodes_in_pool=view.in_pool,
            node_pool=self._job.node_pool,
            nodes_available=view.by_datacenter,
            quota_exhausted=limits,
        )

    def withheld(self, reason: str) -> AllocationMetric:
        """Return a failure in which nodes have capacity but `reason` rules all of them out."""
        self._catch_up()
        nodes = len(self._cluster.view.rows)
        reported = self._metrics([])
        return msgspec.structs.replace(
            reported,
            nodes_filtered=nodes,
            constraint_filtered={reason: nodes},
            score_meta_data=None,
        )

    def node_failure(self, state: NodeState) -> AllocationMetric:
        """Return why this node could not be chosen, for groups that run on every node."""
        filtered, exhausted = Refusals(), Refusals()
        for node_rejections, all_rejections in (
            (filtered, self._filtered),
            (filtered, self._excluded),
            (exhausted, self._exhausted),
        ):
            reason = all_rejections.reason(state.index)
            if reason:
                node_rejections.add(state.index, state.node, reason)
        return self._metric_of(1, [filtered], exhausted, None)

    def is_exhausted(self, state: NodeState) -> bool:
        """Whether the node is feasible but was out of capacity when last checked."""
        return bool(self._exhausted.reason(state.index))

    # -- trials with allocations removed, for preemption.py ------------------------------------------------

    def without_room(self) -> list[int]:
        """Return the sorted indexes of feasible nodes that are out of capacity."""
        self._catch_up()
        return self._exhausted.places()

    def forbidden(self, state: NodeState) -> str:
        """Return why other allocations, volumes, or reservations keep the group off a node, or ""."""
        return self._rule(state) if self._rules else ""

    def lacks(self, state: NodeState) -> tuple[Amount, bool]:
        """Return the shortfall in CPU, memory and disk (0 if none), and whether the allocation limit is reached."""
        amount, allocatable = self.ask.amount(state.have), state.have
        return (
            Amount(
                max(0, state.cpu + amount.cpu - allocatable.cpu),
                max(0, state.memory_mb + amount.memory_mb - allocatable.memory_mb),
                max(0, state.disk_mb + amount.disk_mb - allocatable.disk_mb),
            ),
            bool(allocatable.max_allocs) and state.count >= allocatable.max_allocs,
        )

    def trial(self, state: NodeState) -> dict[str, float] | None:
        """Return the node's current score components, or None if the allocation does not fit. Reserves nothing."""
        problem = self._rule(state) if self._rules else ""
        if problem or self.ask.shortage(state):
            return None
        try:
            self.ask.grant(state, self._entropy)
        except GrantError:
            return None
        state.forget_ports()
        parts = self._parts(state)
        if self._requirements.lane is not None:
            # The choice of evictions must not depend on which server is planning.
            parts[BINPACK] = self._requirements.score(state)
        return parts

    def take(self, state: NodeState, scores: list[NodeScoreMeta]) -> Choice | None:
        """Choose a node in its current state and report these scores. Return None if the allocation does not fit."""
        if self.ask.shortage(state):
            return None
        try:
            grant = self.ask.grant(state, self._entropy)
        except GrantError:
            return None
        metrics = msgspec.structs.replace(self._metrics([]), score_meta_data=scores or None)
        return Choice(state, grant, metrics)

    def _rule(self, state: NodeState) -> str:
        """Return why other allocations, volumes, or reservations keep the group off a node, or ""."""
        if state.node.id in self._avoided:
            return self._avoided[state.node.id]
        problem = self._distinct.problem(state.node, state.groups) if self._distincts else ""
        problem = problem or self._neighbors.problem(state.node)
        if not problem and state.node.id in self._reservations.by_node:
            requested, owner = size_of(self.ask.amount(state.have)), owner_of(self._job)
            problem = self._reservations.problem(
                state.node.id, state.have, state.wanted(), owner, requested
            )
        problem = problem or (self.volumes.problem(state) if self.volumes else "")
        if problem:
            return problem
        kept = self._kept.get(state.node.id)
        if not kept or not self._takes_from(kept, state):
            return ""
        return KEPT_TURN if kept.is_for_turns else KEPT_ROOM

    def _takes_from(self, kept: KeptRoom, state: NodeState) -> bool:
        """Whether an allocation would fit on the node, but only by using what is kept for other jobs."""
        if self.ask.shortage(state):
            return False
        if (kept.has_cores and self.ask.cores) or (kept.has_devices and self.ask.devices):
            return True
        if 0 < state.have.max_allocs <= state.count + kept.allocs:
            return True
        return not state.free().less(kept.size).covers(size_of(self.ask.amount(state.have)))

    def _select_best(self) -> Choice | None:
        while True:
            if self._spreads:
                self._rescored = self._ranked.best(_TOP_SCORES, self._spread.score)
            top = self._top()
            if not top:
                return None
            index = top[0][1]
            state = self._cluster.state(index)
            problem = self._rule(state) if self._rules else ""
            if problem:
                self._excluded.add(index, state.node, problem)
                self._retire(index)
                continue
            grant = self._grant(state)
            if grant is not None:
                return Choice(state, grant, self._metrics(top))

    def _grant(self, state: NodeState) -> Grant | None:
        try:
            return self.ask.grant(state, self._entropy)
        except GrantError as shortage:
            self._exhausted.add(state.index, state.node, str(shortage))
            self._retire(state.index)
            return None

    def _top(self) -> list[tuple[float, int]]:
        """Return the sort keys of the best few nodes, merging the cached ranking with the rescored nodes."""
        base, moved = self._base, self._moved
        passed, end = self._passed, len(base)
        while passed < end and base[passed][1] in moved:
            passed += 1
        self._passed = passed
        top = self._rescored.keys[:_TOP_SCORES]
        if passed == end or (len(top) == _TOP_SCORES and top[-1] < base[passed]):
            return top
        limit = _TOP_SCORES
        while limit and passed < end:
            key = base[passed]
            passed += 1
            if key[1] not in moved:
                top.append(key)
                limit -= 1
        top.sort()
        return top[:_TOP_SCORES]

    def _catch_up(self) -> None:
        """Refresh the nodes that changed since the last call."""
        log, start = self._cluster.log, self._log_position
        if start == len(log):
            return
        if (
            start + 1 == len(log)
            and log[start].by > 0
            and not self._distincts
            and not self._spreads
        ):
            # The common case: slots are filled one after another.
            self._log_position = start + 1
            place = log[start].place
            if place >= 0 and not self._filtered.reason(place):
                self._refresh(place)
            return
        changed: set[int] = set()
        freed = False
        for position in range(start, len(log)):
            change = log[position]
            changed.add(change.place)
            freed = freed or change.by < 0
            if self._distincts:
                self._distinct.count(change.node, change.group, change.by)
            if self._spreads:
                self._spread.count(change.node, change.group, change.by)
        self._log_position = len(log)
        if freed:
            changed.update(self._excluded.places())
        for index in sorted(changed):
            if index >= 0 and not self._filtered.reason(index):
                self._refresh(index)

    def _refresh(self, index: int) -> None:
        """Rescore a node, or set it aside if the group no longer fits."""
        state = self._cluster.state(index)
        self._reported_scores.pop(index, None)
        self._scored.pop(index, None)
        if self._exhausted.count:
            self._exhausted.discard(index, state.node)
        if self._excluded.count:
            self._excluded.discard(index, state.node)
        if self._rules:
            problem = self._rule(state)
            if problem:
                self._excluded.add(index, state.node, problem)
                self._retire(index)
                return
        shortage = self.ask.shortage(state)
        if shortage:
            self._exhausted.add(index, state.node, shortage)
            self._retire(index)
            return
        self._moved.add(index)
        if self._spreads:
            parts = self._parts(state)
            del parts[ALLOCATION_SPREAD]
            penalty = parts.pop(OUTSIDE_LOAD, 0.0)
            counted = 1 + sum(1 for name, value in parts.items() if value and name != BINPACK)
            values = self._spread.values(state.node)
            self._ranked.put(index, sum(parts.values()), counted, values, penalty)
        else:
            self._rescored.put(index, self._score(state))

    def _retire(self, index: int) -> None:
        self._moved.add(index)
        self._rescored.discard(index)
        self._ranked.discard(index)

    def _score(self, state: NodeState) -> float:
        """Return the average of the score components from `_parts`, which are cached for `_metrics`."""
        if self._packing_only and not self._penalized:
            allocatable, colocated = state.have, state.groups.get(self._group.name, 0)
            # This repeats part of `weigh`, because calling it for each allocation slows a large job by 6%.
            amount = self.ask.fixed_amount
            may_overload = self._weighs_load and (
                amount is None
                or self._has_appetite
                or state.cpu + amount.cpu > allocatable.offered_cpu
                or state.memory_mb + amount.memory_mb > allocatable.offered_memory_mb
                or state.disk_mb + amount.disk_mb > allocatable.offered_disk_mb
            )
            if not (allocatable.devices or may_overload) and self._requirements.lane is None:
                # The common case. Nodes with the same size and usage share a score and its components.
                use = (
                    allocatable.cpu,
                    allocatable.memory_mb,
                    allocatable.mhz_per_core,
                    state.cpu,
                    state.memory_mb,
                    colocated,
                    allocatable.offered_share,
                )
                known = self._by_use.get(use)
                if known is None:
                    parts = self._parts(state)
                    known = self._by_use[use] = (combine(parts), parts)
                self._scored[state.index] = known[1]
                return known[0]
        parts = self._parts(state)
        if not self._spreads:
            self._scored[state.index] = parts
        return combine(parts)

    def _parts(self, state: NodeState) -> dict[str, float]:
        index = state.index
        parts = {
            BINPACK: self._packing(state),
            JOB_ANTI_AFFINITY: anti_affinity(
                state.groups.get(self._group.name, 0), self._group.count
            ),
            NODE_AFFINITY: self._affinity.get(index, 0.0),
            RESCHEDULE_PENALTY: -1.0 if index in self._penalized else 0.0,
        }
        if self._weighs_load:
            parts[BINPACK], penalty = weigh(
                parts[BINPACK],
                state,
                self.ask.amount(state.have),
                self._appetite,
                state.overuse_change,
            )
            if penalty:
                parts[OUTSIDE_LOAD] = penalty
                self._cluster.may_overload = True
        if self.ask.prefers_devices:
            parts[DEVICES] = self.ask.device_affinity(state)
        if self._spreads:
            parts[ALLOCATION_SPREAD] = self._spread.score(self._spread.values(state.node))
        return parts

    def _metrics(self, top: list[tuple[float, int]]) -> AllocationMetric:
        """top: the sort keys of the nodes to report."""
        if self._spreads:
            self._reported_scores.clear()
        known = self._reported_scores
        scores: list[NodeScoreMeta] = []
        for negative, index in top:
            reported = known.get(index)
            if reported is None:
                state = self._cluster.state(index)
                reported = known[index] = NodeScoreMeta(
                    node_id=state.node.id,
                    scores=self._scored.get(index) or self._parts(state),
                    norm_score=-negative,
                )
            scores.append(reported)
        rejected = (self._filtered.changes, self._excluded.changes, self._exhausted.changes)
        if self._metric is None or self._metric[0] != rejected:
            metric = self._metric_of(
                len(self._cluster.view.rows),
                [self._filtered, self._excluded],
                self._exhausted,
                None,
            )
            self._metric = (rejected, metric)
        return msgspec.structs.replace(self._metric[1], score_meta_data=scores or None)

    def _metric_of(
        self,
        evaluated: int,
        filtered: list[Refusals],
        exhausted: Refusals,
        scores: list[NodeScoreMeta] | None,
    ) -> AllocationMetric:
        dimensions = summed([exhausted.by_reason])
        return AllocationMetric(
            nodes_evaluated=evaluated,
            nodes_filtered=sum(rejection.count for rejection in filtered),
            nodes_in_pool=self._cluster.view.in_pool,
            node_pool=self._job.node_pool,
            nodes_available=self._cluster.view.by_datacenter,
            class_filtered=summed([rejection.by_class for rejection in filtered]),
            constraint_filtered=summed([rejection.by_reason for rejection in filtered]),
            nodes_exhausted=exhausted.count,
            class_exhausted=summed([exhausted.by_class]),
            dimension_exhausted=dimensions,
            resources_exhausted=self._resources_exhausted(dimensions),
            score_meta_data=scores,
        )

    def _resources_exhausted(
        self, dimensions: dict[str, int] | None
    ) -> dict[str, Resources] | None:
        """Return each task's request in the exhausted dimensions."""
        cpu, memory = "cpu" in (dimensions or ()), "memory" in (dimensions or ())
        if not cpu and not memory:
            return None
        return {
            task.name: Resources(
                cpu=task.resources.cpu if cpu else 0,
                memory_mb=task.resources.memory_mb if memory else 0,
            )
            for task in self._group.tasks or ()
            if task.resources is not None
        }
