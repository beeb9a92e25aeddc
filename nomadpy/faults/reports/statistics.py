"""Statistics shared by all reports: latency percentiles and the periods when each fault was active."""

import math
from collections.abc import Sequence

from nomadpy.faults.history import NEMESIS, History


def quantile(ordered: Sequence[float], q: float) -> float:
    """Return the nearest-rank quantile of sorted values, or 0 if there are none."""
    if not ordered:
        return 0.0
    return ordered[max(0, math.ceil(q * len(ordered)) - 1)]


def faults(history: History) -> list[tuple[int, int, str]]:
    """Return each fault's start and end in nanoseconds, and its description."""
    intervals = []
    active: dict[str, tuple[int, str]] = {}
    last = history.ops[-1].time if history.ops else 0
    for op in history.events(NEMESIS):
        if op.f == "start":
            active[op.key] = (op.time, f"{op.key} {op.value or ''}".strip())
        elif op.f == "stop" and op.key in active:
            start, description = active.pop(op.key)
            intervals.append((start, op.time, description))
    intervals += [(start, last, description) for start, description in active.values()]
    return sorted(intervals)
