"""Decide whether an allocation on an unreachable node has certainly stopped. Pure."""

from __future__ import annotations

from typing import Literal, NamedTuple

from nomadpy.models.allocations._lease import Lease, has_exited
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.state.engine.snapshot import Snapshot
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
    if lease is None:
        return Fence("unfenced")
    # Until the servers give up on the allocation, its node can acquire the lease again.
    if lease.expired and terminal(alloc):
        return Fence("stopped")
    return Fence("leased", expiry_wait_s(lease))


def expiry_wait_s(lease: Lease) -> float:
    """Return how long the leader waits after the last renewal before it records the lease as expired."""
    return lease.stops_within_s * _CLOCK_RATE_RATIO + _KILL_MARGIN_S
