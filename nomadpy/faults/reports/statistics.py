"""Statistics shared by all reports: latency percentiles and the periods when each fault was active."""

from __future__ import annotations

import math
from collections.abc import Sequence

from nomadpy.faults.history import NEMESIS, History


def quantile(ordered: Sequence[float], q: float) -> float:
    """The q-quantile of values in rising order, by nearest rank; 0 for none."""
    if not ordered:
        return 0.0
    return ordered[max(0, math.ceil(q * len(ordered)) - 1)]


def faults(history: History) -> list[tuple[int, int, str]]:
    """Return each fault's start and end in nanoseconds, and its description."""
    intervals = []
    began: dict[str, tuple[int, str]] = {}
    last = history.ops[-1].time if history.ops else 0
    for op in history.events(NEMESIS):
        if op.f == "start":
            began[op.key] = (op.time, f"{op.key} {op.value or ''}".strip())
        elif op.f == "stop" and op.key in began:
            start, description = began.pop(op.key)
            intervals.append((start, op.time, description))
    intervals += [(start, last, description) for start, description in began.values()]
    return sorted(intervals)
