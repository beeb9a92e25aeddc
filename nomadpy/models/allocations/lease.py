"""The lease under which an allocation with `disconnect.stop_on_client_after`, or a volume that can fail over, runs."""

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import TaskGroup, find_group

MIN_LEASE_S = 10.0
"""A shorter lease would expire during an ordinary leader election or agent restart."""
FAILOVER_LEASE_S = 60.0


class Lease(msgspec.Struct, frozen=True, kw_only=True):
    """The servers' record of a lease. It outlives a purged job or node, whose tasks may still be running.

    stops_within_s: how long after requesting a renewal the node has killed the tasks, by its own clock.
    guards: what no successor may take over until the lease has expired.
    enforced: whether a watchdog kills the tasks even if the agent is dead.
    """

    alloc_id: str
    namespace: str
    node_id: str
    stops_within_s: float
    guards: tuple[str, ...]
    enforced: bool = True
    expired: bool = False
    modify_index: int = 0


def stop_after_s(group: TaskGroup) -> float | None:
    """How long the group's tasks may run while disconnected; None for no limit."""
    duration = group.stop_after_client_disconnect
    if group.disconnect is not None and group.disconnect.stop_on_client_after is not None:
        duration = group.disconnect.stop_on_client_after
    return None if duration is None else duration / 1e9


def lease_s(alloc: Allocation) -> float | None:
    """Return the duration of the allocation's lease, or None if it needs none."""
    group = find_group(alloc.job, alloc.task_group)
    duration_s = None if group is None else stop_after_s(group)
    if duration_s:
        return max(duration_s, MIN_LEASE_S)
    transition = alloc.desired_transition
    return FAILOVER_LEASE_S if transition is not None and transition.fence else None


def has_exited(alloc: Allocation) -> bool:
    """Whether the node has reported the end of every task. The status "lost" alone is only the servers' guess."""
    if alloc.client_status == "lost" and alloc.task_states:
        return all(task.state == "dead" for task in alloc.task_states.values())
    return alloc.client_status in ("complete", "failed")
