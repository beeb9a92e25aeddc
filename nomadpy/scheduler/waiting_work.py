"""Keep capacity for the work that goes before a batch job (models/scheduling/precedence.py). Pure.

Without this, small runs would take each bit of freed capacity before enough adds up for something larger. Each waiting
allocation claims room on the node that is closest to fitting it, among those where it fits once the batch allocations
there have finished. Nothing is stopped, and work that would not fit even then claims nothing. A job of the same
rank whose turn comes first (turns.py) claims room for one allocation.
"""

import functools
import itertools
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.frameworks.framework import ZERO, Size
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.precedence import PATIENCE_S, SERVICES, rank_of, waiting_place
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.capacity.fit import Amount, usage
from nomadpy.scheduler.capacity.kept_room import KeptRoom, KeptRooms
from nomadpy.scheduler.capacity.reservations import size_of
from nomadpy.scheduler.node_avoidance import avoidance_for, is_expected_to_end
from nomadpy.scheduler.outcome import Outcome
from nomadpy.scheduler.placement.cluster import Cluster, NodeState
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.placement.remaining_quota import QuotaRoom
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.settings import effective_config
from nomadpy.scheduler.snapshot import Snapshot
from nomadpy.scheduler.turns import turns_ahead

MAX_SERVICES = 200
MAX_BATCH_JOBS = 32
"""How many waiting jobs of each kind can claim room, which bounds the cost of a pass."""
MAX_CLAIMS = 256
"""Per group."""
MAX_TURNS = 4
"""How many jobs of the same rank can hold room. A job that is passed for that reason moves toward the front."""


def kept_rooms(
    evaluation: Evaluation, snapshot: Snapshot, table: NodeTable, now_ns: int, *, preempts: bool
) -> KeptRooms:
    """Return the capacity that the evaluation's batch job must not use. preempts: it can evict lower priorities anyway."""
    rank = rank_of(evaluation)
    services = itertools.islice(snapshot.waiting_evals(SERVICES), MAX_SERVICES)
    batch = itertools.islice(snapshot.waiting_evals(evaluation.namespace), MAX_BATCH_JOBS)
    ahead = [other for other in services if not preempts or other.priority >= evaluation.priority]
    ahead += itertools.takewhile(lambda other: rank_of(other) < rank, batch)
    own_job = (evaluation.namespace, evaluation.job_id)
    ahead = [other for other in ahead if (other.namespace, other.job_id) != own_job]
    turns = turns_ahead(evaluation, snapshot)
    if not ahead and not turns:
        return {}
    key = (*(other.id for other in ahead), "", *(queue[0].id for queue in turns))
    if key not in table.kept_rooms:
        claims = _Claims(snapshot, table, now_ns)
        for other in ahead:
            claims.add(other)
        claims.add_turns(turns)
        table.kept_rooms[key] = claims.rooms
    return table.kept_rooms[key]


def awaits_only_runs(
    evaluation: Evaluation, outcome: Outcome, snapshot: Snapshot, table: NodeTable, now_ns: int
) -> bool:
    """Whether everything that a pass failed to place will fit once the running batch work has finished."""
    blocked = replace(evaluation, status="blocked", failed_tg_allocs=outcome.failed)
    claims = _Claims(snapshot, table, now_ns)
    if waiting_place(blocked) is None or not claims.batch_allocs:
        return False
    planned = [alloc for alloc in outcome.placements if snapshot.alloc(alloc.id) is None]
    return claims.add(blocked, planned)


class _Claims:
    """Adds up the claims of waiting jobs, in order."""

    def __init__(self, snapshot: Snapshot, table: NodeTable, now_ns: int) -> None:
        self.rooms: KeptRooms = {}
        self._snapshot = snapshot
        self._table = table
        self._now_ns = now_ns
        self._is_adding_turns = False
        self._failed_ids: set[str] = set()
        self._quotas: dict[str, QuotaRoom] = {}
        # Trial placements pick ports, which must not use up the real pass's random numbers.
        self._entropy = SeededEntropy("trial")

    def add(self, evaluation: Evaluation, planned: Sequence[Allocation] = ()) -> bool:
        """Claim room for what an evaluation has yet to place beyond `planned`. Returns whether all of it found some."""
        job = self._snapshot.job(evaluation.namespace, evaluation.job_id)
        if job is None or job.stop:
            return False
        allocs = list(self._snapshot.allocs_by_job(job.namespace, job.id))
        if evaluation.status == "pending":
            self._keep_for_failed(job, allocs)
            return True
        live = [alloc for alloc in allocs if not terminal(alloc)]
        for alloc in planned:
            live.append(replace(alloc, job=job))
            self._keep(alloc.node_id, size_of(usage(alloc)), usage(alloc))
        before = dict(self.rooms)
        is_complete = True
        for group in job.task_groups or ():
            metric = (evaluation.failed_tg_allocs or {}).get(group.name)
            if metric is None:
                continue
            limit = 1 if self._is_adding_turns and not job.all_at_once else MAX_CLAIMS
            missing = min(metric.coalesced_failures + 1, limit)
            if not metric.quota_exhausted:
                missing -= self._claim(evaluation, job, group, allocs, live, missing)
            is_complete = is_complete and not missing
        if job.all_at_once and not is_complete:
            self.rooms = before
        return is_complete

    def add_turns(self, queues: list[list[Evaluation]]) -> None:
        """Claim room for the first of each job's evaluations that can fit. Call this after the higher ranks have been added."""
        self._is_adding_turns = True
        holders = 0
        for queue in queues:
            if any(self.add(evaluation) for evaluation in queue):
                holders += 1
            if holders == MAX_TURNS:
                return

    def _keep_for_failed(self, job: Job, allocs: list[Allocation]) -> None:
        """A failed service keeps its room during its reschedule delay."""
        for alloc in allocs:
            has_failed = alloc.client_status == "failed" and alloc.desired_status == "run"
            if not has_failed or alloc.next_allocation or alloc.id in self._failed_ids:
                continue
            self._failed_ids.add(alloc.id)
            if self._take_quota(job, alloc):
                amount = usage(alloc)
                self._keep(alloc.node_id, size_of(amount), amount)

    def _take_quota(self, job: Job, alloc: Allocation) -> bool:
        """Count a claim against the job's quota, so that a team cannot hold more capacity than it can use."""
        spec = self._snapshot.quota_of(job.namespace)
        if spec is None:
            return True
        if spec.name not in self._quotas:
            oversubscribe = effective_config(self._snapshot, job).memory_oversubscription_enabled
            self._quotas[spec.name] = QuotaRoom(
                spec, self._snapshot, self._table, oversubscribe=oversubscribe
            )
        quota = self._quotas[spec.name]
        group = find_group(job, alloc.task_group)
        if group is None or quota.lacks(group):
            return False
        quota.come(alloc)
        return True

    def _claim(
        self,
        evaluation: Evaluation,
        job: Job,
        group: TaskGroup,
        allocs: list[Allocation],
        live: list[Allocation],
        limit: int,
    ) -> int:
        """Place up to `limit` allocations in a copy of the cluster without batch work, and return how many fit."""
        cluster = Cluster(self._snapshot, self._table, self._table.view(job), live)
        config = effective_config(self._snapshot, job)
        index = _first_missing_index(job, group, live)
        placer = GroupPlacer(cluster, job, group, config, self._entropy, index=index)
        placer.expect_newcomer()
        if avoidance := avoidance_for(job, self._snapshot, self._table, self._now_ns):
            placer.avoid(avoidance.excluded_for_next(group, allocs, index))
        outdated = _outdated(job, group, live)
        for alloc in outdated.values():
            cluster.remove(alloc)
        is_per_node = job.type in ("system", "sysbatch")
        claimed = 0
        for state in self._closest_first(evaluation, cluster, placer):
            node_id = state.node.id
            # The job's own allocations are left in place: its next ones can simply follow them.
            for alloc, _ in self._finishing(evaluation, node_id):
                if alloc.id not in cluster.job_allocs:
                    cluster.evict(state, alloc)
            reused = ZERO
            if predecessor := outdated.get(node_id):
                cluster.give_way(predecessor)
                reused = size_of(usage(predecessor))
            earlier = self.rooms.get(node_id, KeptRoom()).size
            size = size_of(placer.ask.amount(state.have))
            while claimed < limit and state.free().covers(earlier.plus(size)):
                choice = placer.try_node(state)
                if choice is None or (is_per_node and state.groups.get(group.name)):
                    break
                trial = Allocation(
                    id=str(claimed),
                    namespace=job.namespace,
                    job=job,
                    task_group=group.name,
                    allocated_resources=choice.grant.allocated,
                )
                # The scheduler has already checked that a replacement fits the quota in place of its predecessor.
                if reused == ZERO and not self._take_quota(job, trial):
                    return claimed
                claimed += 1
                cluster.place(state, trial, choice.grant.amount)
                self._keep(node_id, size.less(reused), choice.grant.amount)
                reused = ZERO
            if claimed == limit:
                break
        return claimed

    def _closest_first(
        self, evaluation: Evaluation, cluster: Cluster, placer: GroupPlacer
    ) -> list[NodeState]:
        """Return the nodes that will have enough capacity, ordered by the share of it that is still in use."""
        candidates = []
        for state in map(cluster.state, placer.feasible):
            kept = self.rooms.get(state.node.id, KeptRoom()).size
            needed = kept.plus(size_of(placer.ask.amount(state.have)))
            lacking = needed.less(state.free())
            sizes = (size for _, size in self._finishing(evaluation, state.node.id))
            if functools.reduce(Size.plus, sizes, ZERO).covers(lacking):
                share = max(
                    lacking.cpu / max(needed.cpu, 1), lacking.memory_mb / max(needed.memory_mb, 1)
                )
                candidates.append((share, state.index))
        return [cluster.state(index) for _, index in sorted(candidates)]

    def _finishing(self, evaluation: Evaluation, node_id: str) -> list[tuple[Allocation, Size]]:
        """Return the allocations on a node that a waiting job can expect to end."""
        allocs = self.batch_allocs.get(node_id, [])
        if self._now_ns - evaluation.create_time < PATIENCE_S * SECOND:
            return allocs
        return [pair for pair in allocs if pair[0].create_index > evaluation.create_index]

    @functools.cached_property
    def batch_allocs(self) -> dict[str, list[tuple[Allocation, Size]]]:
        """The allocations that are expected to end, with their sizes, by node."""
        by_node: dict[str, list[tuple[Allocation, Size]]] = {}
        for alloc in filter(_will_end, self._snapshot.live_batch_allocs()):
            by_node.setdefault(alloc.node_id, []).append((alloc, size_of(usage(alloc))))
        return by_node

    def _keep(self, node_id: str, size: Size, amount: Amount) -> None:
        room = self.rooms.get(node_id, KeptRoom())
        self.rooms[node_id] = KeptRoom(
            size=room.size.plus(size),
            allocs=room.allocs + 1,
            has_cores=room.has_cores or bool(amount.cores),
            has_devices=room.has_devices or bool(amount.devices),
            is_for_turns=room.is_for_turns if room.allocs else self._is_adding_turns,
        )


def _will_end(alloc: Allocation) -> bool:
    return alloc.job is not None and is_expected_to_end(alloc.job)


def _first_missing_index(job: Job, group: TaskGroup, live: list[Allocation]) -> int:
    """Return the index whose `per_alloc` volumes decide where the group waits."""
    placed = {
        alloc_index(alloc)
        for alloc in live
        if alloc.task_group == group.name and same_version(alloc.job, job)
    }
    return next(index for index in itertools.count() if index not in placed)


def _outdated(job: Job, group: TaskGroup, live: list[Allocation]) -> dict[str, Allocation]:
    """Return an allocation per node whose room its replacement takes over. A canary needs room of its own."""
    if group.update is not None and group.update.canary:
        return {}
    return {
        alloc.node_id: alloc
        for alloc in live
        if alloc.task_group == group.name and not same_version(alloc.job, job)
    }
