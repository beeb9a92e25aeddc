"""Decide whether to throttle marking nodes down when many miss heartbeats at once.

A switch failure, a power outage or a slow leader can make healthy nodes look dead. Rescheduling
all of their work at once would overload the remaining nodes, and be wasted if the silent ones
return.
"""

from __future__ import annotations

import msgspec


class EvictionPace(msgspec.Struct, frozen=True, kw_only=True):
    """Throttling settings.

    Throttling starts when more than `silent_share` of the ready nodes go silent within
    `window_s`, unless the cluster has fewer than `min_nodes`. One node is then marked down
    every `interval_s`.
    """

    silent_share: float = 0.3
    window_s: float = 60.0
    min_nodes: int = 20
    interval_s: float = 10.0


def is_slow(pace: EvictionPace, *, silent: int, nodes: int) -> bool:
    """Whether enough of `nodes`, which includes the silent ones, are silent to trigger throttling."""
    return nodes >= pace.min_nodes and silent > pace.silent_share * nodes
