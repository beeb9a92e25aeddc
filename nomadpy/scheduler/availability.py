"""Decide which allocations can be moved without violating a group's availability block.

Drains and rebalancing both use `budget_of`. The budget limits only operator actions, not failures or job updates.
"""

from collections.abc import Iterable

from nomadpy.jobspec.availability import least_up
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.gotime import to_ns
from nomadpy.models.jobs.job import TaskGroup


class Budget:
    """A group's current disruption budget.

    up: how many allocations count as up. least: how many must stay up. opens_ns: when the next allocation will have
    been up for the full window, or 0.
    """

    def __init__(self, up: set[str], least: int, opens_ns: int) -> None:
        self.up = len(up)
        self.least = least
        self.opens_ns = opens_ns
        self._counted = up

    def allows(self, alloc: Allocation) -> bool:
        """Return whether the allocation can be moved. Moving one that is not up does not use the budget."""
        return alloc.id not in self._counted or self.up > self.least

    def take(self, alloc: Allocation) -> None:
        """Count an allocation as down."""
        if alloc.id in self._counted:
            self._counted.remove(alloc.id)
            self.up -= 1


def budget_of(group: TaskGroup, allocs: Iterable[Allocation], *, now_ns: int) -> Budget | None:
    """Return a group's budget, or None if it has no availability block. allocs: all of the job's allocations."""
    if group.availability is None:
        return None
    window_ns = group.availability.window
    up: set[str] = set()
    opens: list[int] = []
    for alloc in allocs:
        if alloc.task_group != group.name or not is_up(alloc):
            continue
        counts_ns = up_since_ns(alloc) + window_ns
        if window_ns <= 0 or counts_ns <= now_ns:
            up.add(alloc.id)
        else:
            opens.append(counts_ns)
    return Budget(up, least_up(group), min(opens, default=0))


def is_moving(alloc: Allocation) -> bool:
    """Whether the servers have marked it to leave its node."""
    transition = alloc.desired_transition
    return alloc.desired_status != "run" or (transition is not None and transition.migrate is True)


def is_up(alloc: Allocation) -> bool:
    """Whether it is running, not moving, and healthy if a deployment tracks its health."""
    if is_moving(alloc) or alloc.client_status != "running":
        return False
    status = alloc.deployment_status
    return not alloc.deployment_id or (status is not None and status.healthy is True)


def up_since_ns(alloc: Allocation) -> int:
    """Return when it came up: the latest of its creation, a running task's last start, and becoming healthy."""
    explanations = []
    for state in (alloc.task_states or {}).values():
        if state.state == "running":
            explanations += [to_ns(state.started_at), to_ns(state.last_restart or "")]
    status = alloc.deployment_status
    if alloc.deployment_id and status is not None:
        explanations.append(to_ns(status.timestamp))
    # These times come from the node's clock, which may be ahead. An event cannot be later than its report.
    return max(alloc.create_time, min(max(explanations, default=0), alloc.modify_time))
