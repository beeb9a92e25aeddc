"""Decide whether to throttle marking nodes down when many miss heartbeats together.

A switch failure, a power outage or a slow leader can make healthy nodes look dead. Rescheduling
all of their work immediately would overload the remaining nodes, and be wasted if the silent ones
return.
"""

from nomadpy.server.kernel.settings import EvictionPace


def is_slow(pace: EvictionPace, *, silent: int, nodes: int) -> bool:
    """Whether enough of `nodes`, which includes the silent ones, are silent to trigger throttling."""
    is_majority = nodes >= 3 and 2 * silent > nodes
    return (nodes >= pace.min_nodes or is_majority) and silent > pace.silent_share * nodes


def interval_for(pace: EvictionPace, nodes: int) -> float:
    """Return the seconds between nodes. Each node of a small cluster has more of the work, so it waits longer."""
    return pace.interval_s * min(3.0, max(1.0, pace.min_nodes / nodes))
