"""Summarize a task's usage samples in a small, bounded row. Pure.

Samples go into a histogram whose bucket sizes grow by 5% and whose weights have a one-day half-life. Exact peaks
are kept for eight days to capture weekly spikes. Only observed time counts, so a stopped job keeps its history.
"""

import itertools
import math
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.models.autoscaling.recommendation import Usage

DAY_S = 86_400
DAYS = 8
_GROWTH = 1.05


def with_samples(usage: Usage, samples: Sequence[float], elapsed_s: float) -> Usage:
    """Add one or more samples, in MHz or MiB. elapsed_s: the observed time since the last samples, under a day."""
    observed_s = usage.observed_s + elapsed_s
    weights = {b: w for b, w in enumerate(usage.weights, usage.lowest) if w}
    peaks = usage.peaks or (0.0,)
    if observed_s // DAY_S > usage.observed_s // DAY_S:
        weights = {b: w / 2 for b, w in weights.items() if w > 2**-DAYS}
        peaks = (*peaks, 0.0)[-DAYS:]
    for sample in samples:
        bucket = math.ceil(math.log(max(1.0, sample), _GROWTH))
        weights[bucket] = weights.get(bucket, 0.0) + 1
    return replace(
        usage,
        lowest=min(weights),
        weights=tuple(weights.get(b, 0.0) for b in range(min(weights), max(weights) + 1)),
        peaks=(*peaks[:-1], max(peaks[-1], *samples)),
        observed_s=observed_s,
    )


def peak(usage: Usage) -> float:
    """The highest sample of the last eight days."""
    return max(usage.peaks, default=0.0)


def percentile(usage: Usage, percent: float) -> float:
    """The weighted percentile; at most one bucket too high."""
    needed = sum(usage.weights) * percent / 100
    for bucket, below in enumerate(itertools.accumulate(usage.weights), usage.lowest):
        if percent < 100 and below >= needed:
            return min(_GROWTH**bucket, peak(usage))
    return peak(usage)


def mean(usage: Usage) -> float:
    """The weighted mean; at most one bucket too high."""
    total = sum(w * _GROWTH**b for b, w in enumerate(usage.weights, usage.lowest))
    return min(total / (sum(usage.weights) or 1), peak(usage))
