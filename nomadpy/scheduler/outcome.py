"""The results that a scheduling pass accumulates before they become a decision."""

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocationMetric
from nomadpy.models.jobs.dependency_wait import Wait
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop, DeploymentStatusUpdate
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates
from nomadpy.scheduler.capacity.fit import allocs_fit
from nomadpy.scheduler.decision import ResizeReport
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.feasibility import Feasibility
from nomadpy.scheduler.placement.outside_load import with_warning
from nomadpy.scheduler.waiting_groups import Holds


class Outcome(msgspec.Struct):
    """The accumulated results of a pass.

    stops: by allocation; the last entry wins. feasibilities: for the groups that failed. evicted: preempted
    allocations from other jobs. preemptions: their count per group. no_node: the groups that failed because no node
    was available. quota: the quota that blocked other groups, or "". waits: what must happen before the rest is
    placed. refusal: why some allocations will never be placed, or "" if all still can be.
    """

    updates: dict[str, DesiredUpdates]
    queued: dict[str, int]
    stops: dict[str, AllocStop] = {}
    placements: list[Allocation] = []
    failed: dict[str, AllocationMetric] = {}
    feasibilities: list[Feasibility] = []
    deployment: Deployment | None = None
    new_deployment: bool = False
    deployment_updates: list[DeploymentStatusUpdate] = []
    follow_ups: list[Evaluation] = []
    evicted: list[Allocation] = []
    preemptions: dict[str, int] = {}
    no_node: set[str] = set()
    quota: str = ""
    waits: list[Wait] = []
    refusal: str = ""
    awaits_runs: bool = False
    resizes: ResizeReport = ResizeReport()

    def hold(self, held: Holds, missing: dict[str, int]) -> None:
        """Record the slots that stay empty because their groups are on hold, and the reason."""
        self.waits, self.refusal = held.waits, held.failure
        if held.waits:
            for name, number in missing.items():
                self.queued[name] = self.queued.get(name, 0) + number

    def evict(self, group: str, alloc_id: str, evicted: tuple[Allocation, ...]) -> None:
        """Record the allocations that are evicted for an allocation of the group."""
        for alloc in evicted:
            self.evicted.append(alloc)
            self.stops[alloc.id] = AllocStop(
                alloc_id=alloc.id,
                node_id=alloc.node_id,
                desired_status="evict",
                description=f"Preempted by alloc ID {alloc_id}",
            )
            self.preemptions[group] = self.preemptions.get(group, 0) + 1

    def spare(self, alloc: Allocation) -> None:
        """Cancel the eviction of one allocation."""
        self.evicted = [evicted for evicted in self.evicted if evicted.id != alloc.id]
        self.stops.pop(alloc.id, None)
        for position, placed in enumerate(self.placements):
            if alloc.id in (placed.preempted_allocations or ()):
                remaining = [
                    alloc_id
                    for alloc_id in placed.preempted_allocations or ()
                    if alloc_id != alloc.id
                ]
                self.placements[position] = msgspec.structs.replace(
                    placed, preempted_allocations=remaining or None
                )
                self.preemptions[placed.task_group] -= 1

    def take_back_evictions(self) -> None:
        """Cancel all evictions of this pass."""
        for alloc in self.evicted:
            self.stops.pop(alloc.id, None)
        self.evicted = []
        self.preemptions = {}


def warn_of_overloads(cluster: Cluster, outcome: Outcome) -> None:
    """Add the warning to each new allocation that overloads its node."""
    if not cluster.may_overload:
        return
    for position, alloc in enumerate(outcome.placements):
        if not alloc.create_index:
            outcome.placements[position] = with_warning(alloc, cluster.snapshot)


def spare_needless(cluster: Cluster, outcome: Outcome) -> None:
    """Cancel evictions that later evictions in the same pass made unnecessary, highest priority first.

    Each placement evicts as little as it needs, in order, so the capacity freed for the last one may be enough to
    keep allocations that were evicted for the first.
    """

    def importance(alloc: Allocation) -> tuple[int, str]:
        return (-alloc.job.priority if alloc.job is not None else 0, alloc.id)

    for alloc in sorted(outcome.evicted, key=importance):
        state = cluster.get(alloc.node_id)
        if cluster.quota is not None and not cluster.quota.may_stay(alloc):
            continue
        if state is not None and allocs_fit(state.node, [*state.wanted(), alloc]).ok:
            cluster.keep(state, alloc)
            outcome.spare(alloc)
