"""Keep a batch job's allocations off the nodes where they are likely to fail. Pure.

A retry waits for a node on which it has not failed, and every allocation avoids the nodes that failing_nodes.py blames.
Neither rule can strand a job: it applies only if another node has capacity, or will once its batch work has finished.
"""

import functools
from collections.abc import Callable, Iterable, Mapping

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import has_started
from nomadpy.models.allocations.history import history_key
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.scheduling.precedence import (
    FAILED_HERE,
    FAILING_NODE,
    PATIENCE_S,
)
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.failing_nodes import Streak, streaks
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.placement.volumes import claims_volumes
from nomadpy.scheduler.reconcile.reschedule import fail_time, penalty_nodes
from nomadpy.scheduler.reconcile.slots import unplaced_retries
from nomadpy.scheduler.settings import effective_config
from nomadpy.scheduler.snapshot import Snapshot


class NodeAvoidance:
    """The nodes that one batch job avoids during one pass."""

    def __init__(self, job: Job, snapshot: Snapshot, table: NodeTable, now_ns: int) -> None:
        self._job = job
        self._snapshot = snapshot
        self._table = table
        self._now_ns = now_ns
        self._streaks: dict[str, dict[str, Streak]] = {}
        self._trials: dict[tuple[str, int, bool], _Trial] = {}

    def excluded(
        self, group: TaskGroup, failed: Allocation | None = None, index: int = 0
    ) -> dict[str, str]:
        """Return the reason for each node that an allocation must not use, by node ID.

        failed: the allocation that it retries. index: its index, if the group has `per_alloc` volumes.
        """
        found = self._streaks_of(group)
        if not (found or failed) or not self._can_move(group, failed):
            return {}
        # After its pause, a blamed node gets one allocation at a time.
        blamed = {
            node_id: FAILING_NODE
            for node_id, streak in found.items()
            if streak.is_paused or (streak.is_blamed and streak.is_busy)
        }
        choices = [blamed]
        is_patient = True
        if failed is not None:
            tried = dict.fromkeys(sorted(penalty_nodes(failed)), FAILED_HERE)
            # Attempts are scarce, so a retry does not test a node that is only suspected either.
            choices = [dict.fromkeys(found, FAILING_NODE) | tried, blamed | tried, blamed]
            is_patient = self._now_ns - fail_time(failed) < PATIENCE_S * SECOND
        for nodes in filter(None, choices):
            if self._trial(group, index, is_patient=is_patient).fits_outside(nodes):
                return nodes
        return {}

    def excluded_for_next(
        self, group: TaskGroup, allocs: Iterable[Allocation], index: int = 0
    ) -> dict[str, str]:
        """Like `excluded`, for the first allocation that a blocked group waits to place. allocs: all of the job's."""
        retries = unplaced_retries(self._job, allocs).values()
        failed = next((alloc for alloc in retries if alloc.task_group == group.name), None)
        return self.excluded(group, failed, index)

    def suspects(self, group: TaskGroup) -> frozenset[str]:
        """Return the nodes to use last. Their failures may be due to bad inputs, so they are not excluded."""
        found = self._streaks_of(group)
        return frozenset(node_id for node_id in found if not found[node_id].is_blamed)

    def has_streaks(self, group: TaskGroup) -> bool:
        """Whether any node is suspected or blamed."""
        return bool(self._streaks_of(group))

    def placed(self, group: TaskGroup, node_id: str) -> None:
        """Record a placement of this pass."""
        found = self._streaks_of(group)
        if node_id in found:
            found[node_id] = found[node_id]._replace(is_busy=True)

    def _streaks_of(self, group: TaskGroup) -> dict[str, Streak]:
        if group.name not in self._streaks:
            key = history_key(self._job, group.name)
            found = self._streaks[group.name] = streaks(self._snapshot, key, self._now_ns)
            for alloc, job in self._assumed() if found else ():
                if history_key(job, alloc.task_group) == key:
                    self.placed(group, alloc.node_id)
        return self._streaks[group.name]

    def _can_move(self, group: TaskGroup, failed: Allocation | None) -> bool:
        """A gang may need every node, and data that stays on a node decides where its allocation runs."""
        disk = group.ephemeral_disk
        if failed and disk and disk.sticky and not disk.migrate and has_started(failed):
            return False
        return not (self._job.all_at_once or claims_volumes(self._snapshot, self._job, group))

    def _trial(self, group: TaskGroup, index: int, *, is_patient: bool) -> _Trial:
        key = (group.name, index, is_patient)
        if key not in self._trials:
            job, snapshot = self._job, self._snapshot
            allocs = snapshot.allocs_by_job(job.namespace, job.id)
            live = [alloc for alloc in allocs if not terminal(alloc)]
            cluster = Cluster(snapshot, self._table, self._table.view(job), live)
            # Trial placements pick ports, which must not use up the real pass's random numbers.
            entropy = SeededEntropy("trial")
            config = effective_config(snapshot, job)
            placer = GroupPlacer(cluster, job, group, config, entropy, index=index)
            finishing = functools.partial(self._finishing, is_patient=is_patient)
            self._trials[key] = _Trial(cluster, placer, finishing)
        return self._trials[key]

    def _finishing(self, node_id: str, *, is_patient: bool) -> list[Allocation]:
        """Return the allocations on a node that are worth waiting for.

        Other runs always are. A plain batch job may never end, and this job's own allocations may be waiting for the retry.
        """
        own_job = (self._job.namespace, self._job.id)
        return [
            alloc
            for alloc, job in self._batch_allocs.get(node_id, ())
            if is_patient or (job.parent_id and (job.namespace, job.id) != own_job)
        ]

    @functools.cached_property
    def _batch_allocs(self) -> dict[str, list[tuple[Allocation, Job]]]:
        stored = [(alloc, alloc.job) for alloc in self._snapshot.live_batch_allocs() if alloc.job]
        by_node: dict[str, list[tuple[Allocation, Job]]] = {}
        for alloc, job in (*stored, *self._assumed()):
            if is_expected_to_end(job):
                by_node.setdefault(alloc.node_id, []).append((alloc, job))
        return by_node

    def _assumed(self) -> Iterable[tuple[Allocation, Job]]:
        """Yield the batch allocations that earlier evaluations of this batch placed. The snapshot lacks them."""
        for before, alloc in self._table.assumed:
            if before is None and alloc is not None:
                job = self._snapshot.job(alloc.namespace, alloc.job_id)
                if job is not None and job.type == "batch":
                    yield alloc, job


class _Trial:
    """Tries a group on a copy of the cluster, in which batch work finishes on demand."""

    def __init__(
        self, cluster: Cluster, placer: GroupPlacer, finishing: Callable[[str], list[Allocation]]
    ) -> None:
        self._cluster = cluster
        self._placer = placer
        self._finishing = finishing
        self._fits: dict[int, bool] = {}

    def fits_outside(self, excluded: Mapping[str, str]) -> bool:
        """Whether one allocation fits, now or later, on a node that is not excluded."""
        rows = self._cluster.view.rows
        others = (index for index in self._placer.feasible if rows[index].node.id not in excluded)
        return any(map(self._fits_on, others))

    def _fits_on(self, index: int) -> bool:
        if index not in self._fits:
            state = self._cluster.state(index)
            fits = self._placer.try_node(state) is not None
            if not fits:
                for alloc in self._finishing(state.node.id):
                    self._cluster.evict(state, alloc)
                fits = self._placer.try_node(state) is not None
            self._fits[index] = fits
        return self._fits[index]


def avoidance_for(
    job: Job, snapshot: Snapshot, table: NodeTable, now_ns: int
) -> NodeAvoidance | None:
    """Return None unless it is a batch job. Other jobs only prefer another node after a failure, as in Nomad."""
    if job.type != "batch":
        return None
    return NodeAvoidance(job, snapshot, table, now_ns)


def is_expected_to_end(job: Job) -> bool:
    """A Compose service without a restart policy is a batch job, but often a worker that never exits."""
    return bool(job.parent_id or owning_stack(job) is None)
