"""Track the remaining quota in a job's namespace as one pass stops and places allocations.

This only avoids plans that would be rejected. The quota is enforced when the plan is applied (state/tables/quotas.py).
"""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import AllocatedResources
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.limits import excesses, limits
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.quotas.usage import Use
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.snapshot import Snapshot


class QuotaRoom:
    """One quota during one pass, including earlier plans that are assumed to commit."""

    def __init__(
        self, quota: QuotaSpec, snapshot: Snapshot, table: NodeTable, *, oversubscribe: bool
    ) -> None:
        """oversubscribe: whether the memory_max of tasks counts."""
        self.name = quota.name
        self._limits = tuple(limits(quota))
        self._members = {namespace.name for namespace in snapshot.namespaces_of_quota(quota.name)}
        self._used = snapshot.use_of_quota(quota.name)
        self._oversubscribe = oversubscribe
        self._requested: dict[int, tuple[TaskGroup, Use]] = {}
        self._left: set[str] = set()
        # A group's allocations often share one resources object.
        self._known: tuple[AllocatedResources | None, Use] = (None, usage.allocated(None))
        for before, after in table.assumed:
            if before is not None and not terminal(before):
                self._count(before, -1)
            if after is not None and not terminal(after):
                self._count(after, 1)

    def lacks(self, group: TaskGroup) -> list[str]:
        """Return a message for each limit that one more of the group's allocations would exceed."""
        known = self._requested.get(id(group))
        if known is None:
            use = usage.asked(group, oversubscribe=self._oversubscribe)
            known = self._requested[id(group)] = (group, use)
        return [f"{self.name}: {excess}" for excess in excesses(self._limits, self._used, known[1])]

    def come(self, alloc: Allocation) -> None:
        """Count an allocation that the pass places."""
        self._count(alloc, 1)

    def leave(self, alloc: Allocation) -> None:
        """Release an allocation that the pass stops."""
        if alloc.id not in self._left and not terminal(alloc):
            self._left.add(alloc.id)
            self._count(alloc, -1)

    def stay(self, alloc: Allocation) -> None:
        """Undo `leave`."""
        if alloc.id in self._left:
            self._left.discard(alloc.id)
            self._count(alloc, 1)

    def may_stay(self, alloc: Allocation) -> bool:
        """Return whether an allocation that the pass stopped can keep running after all, given what was placed since."""
        use = self._use(alloc) if alloc.namespace in self._members else {}
        return not excesses(self._limits, self._used, use)

    def change(self, before: Allocation, after: Allocation) -> bool:
        """Resize a running allocation. Returns False without changes if that would exceed the quota."""
        new, old = dict(self._use(after)), self._use(before)
        increase = {name: new.get(name, 0) - old.get(name, 0) for name in {**new, **old}}
        if excesses(self._limits, self._used, increase):
            return False
        self._used = usage.merged((self._used, increase))
        return True

    def _count(self, alloc: Allocation, by: int) -> None:
        if alloc.namespace in self._members:
            for name, amount in self._use(alloc).items():
                self._used[name] = self._used.get(name, 0) + by * amount

    def _use(self, alloc: Allocation) -> Use:
        resources, use = self._known
        if alloc.allocated_resources is not resources:
            use = usage.allocated(alloc.allocated_resources)
            self._known = (alloc.allocated_resources, use)
        return use


def quota_room(
    job: Job, snapshot: Snapshot, table: NodeTable, *, oversubscribe: bool
) -> QuotaRoom | None:
    """Return the quota that a job's allocations count against, or None."""
    quota = snapshot.quota_of(job.namespace)
    if quota is None:
        return None
    return QuotaRoom(quota, snapshot, table, oversubscribe=oversubscribe)
