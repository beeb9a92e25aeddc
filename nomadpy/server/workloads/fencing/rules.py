"""Decide whether an allocation on an unreachable node has certainly stopped, and what must wait for that. Pure."""

from typing import Literal, NamedTuple

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.lease import Lease, has_exited, lease_s
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.host_volume import source_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import LEASES

_CLOCK_RATE_RATIO = 1.1
"""How much faster the leader's clock may run than a node's."""
_KILL_MARGIN_S = 3.0


class Fence(NamedTuple):
    """What the servers know about an allocation's tasks without reaching its node.

    stopped: they have exited and cannot start again.
    leased: they may be running. If the node stays silent, they are stopped within `wait_s`, which a leader change restarts.
    unfenced: they may run indefinitely, because the group has no `stop_on_client_after` or the client holds no lease.
    """

    state: Literal["stopped", "leased", "unfenced"]
    wait_s: float = 0.0


def fence_of(snapshot: Snapshot, alloc: Allocation) -> Fence:
    """Return whether the allocation has certainly stopped. No clock is needed, because the leader logs each expiry."""
    if has_exited(alloc):
        return Fence("stopped")
    lease = snapshot.rows(LEASES).get(alloc.id)
    if lease is None or not lease.enforced or lease_s(alloc) is None:
        return Fence("unfenced")
    # Until the servers give up on the allocation, its node can acquire the lease again.
    if lease.expired and terminal(alloc):
        return Fence("stopped")
    return Fence("leased", expiry_wait_s(lease))


def expiry_wait_s(lease: Lease) -> float:
    """Return how long the leader waits after the last renewal before it records the lease as expired."""
    return lease.stops_within_s * _CLOCK_RATE_RATIO + _KILL_MARGIN_S


def held_lease(snapshot: Snapshot, alloc_id: str) -> Lease | None:
    """Return the lease under which the allocation's tasks may still be running."""
    lease = snapshot.rows(LEASES).get(alloc_id)
    if lease is None or lease.expired:
        return None
    alloc = snapshot.alloc(alloc_id)
    return None if alloc is not None and has_exited(alloc) else lease


def guards_of(alloc: Allocation) -> tuple[str, ...]:
    """Return what a successor would take over: the allocation's place in its group, and the volumes that it writes."""
    group, index = find_group(alloc.job, alloc.task_group), alloc_index(alloc)
    requests = (group.volumes or {}).values() if group else ()
    volumes = {
        f"{request.type or 'host'}:{source_of(request, index)}"
        for request in requests
        if not request.read_only
    }
    return (f"alloc:{alloc.name}", *sorted(volumes))


def blocking_lease(snapshot: Snapshot, alloc: Allocation) -> Lease | None:
    """Return the lease of a stopped or lost allocation that must end before this one starts.

    Allocations that the scheduler wants at the same time, such as a canary and its original, do not block each other.
    """
    for guard in guards_of(alloc):
        for lease in select(snapshot.rows(LEASES), "guard", (alloc.namespace, guard)):
            holder = snapshot.alloc(lease.alloc_id)
            if (holder is None or terminal(holder)) and held_lease(snapshot, lease.alloc_id):
                return lease
    return None


def is_withheld(snapshot: Snapshot, alloc: Allocation) -> bool:
    """Whether to hide a blocked allocation from its client, which would start it without requesting a lease."""
    if not len(snapshot.rows(LEASES)) or alloc.task_states or terminal(alloc):
        return False
    return not lease_s(alloc) and blocking_lease(snapshot, alloc) is not None


def is_obsolete(snapshot: Snapshot, lease: Lease) -> bool:
    """Whether the record can be deleted. An expired lease stays with its allocation, as proof that it stopped."""
    alloc = snapshot.alloc(lease.alloc_id)
    return lease.expired if alloc is None else has_exited(alloc) or lease_s(alloc) is None
