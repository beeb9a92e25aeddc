"""Decide which allocations can be updated in place under a new version's distinct_* constraints."""

from collections import Counter, defaultdict

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.placement.distinct import DistinctRules
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.snapshot import Snapshot


class DistinctStays:
    """Counts the allocations of the job's current version, and admits older ones while the constraints hold."""

    def __init__(self, job: Job | None, allocs: list[Allocation], snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._on_node: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._rules = (
            {
                group.name: rules
                for group in job.task_groups or ()
                if (rules := DistinctRules(job, group))
            }
            if job
            else {}
        )
        # Most evaluations update nothing, so count lazily.
        self._uncounted = (alloc for alloc in allocs if job and same_version(alloc.job, job))

    def admit(self, alloc: Allocation) -> bool:
        """Return whether an allocation can stay on its node, and count it if so. Call once per allocation."""
        rules = self._rules.get(alloc.task_group)
        if rules is None or (node := self._node_of(alloc)) is None:
            return True
        for current in self._uncounted:
            self._count(current)
        if rules.problem(node, self._on_node[node.id]):
            return False
        self._count(alloc)
        return True

    def _node_of(self, alloc: Allocation) -> Node | None:
        return None if terminal(alloc) else self._snapshot.node(alloc.node_id)

    def _count(self, alloc: Allocation) -> None:
        if (node := self._node_of(alloc)) is not None:
            self._on_node[node.id][alloc.task_group] += 1
            for rules in self._rules.values():
                rules.count(node, alloc.task_group, 1)
