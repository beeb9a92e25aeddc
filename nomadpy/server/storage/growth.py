"""Estimate how fast disks and volumes fill up."""

import collections
from collections.abc import Mapping, Sequence

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.server.kernel.problems import Condition, Facts, Results

SAMPLE_S = 600
_HALF_WINDOWS = (3, 18)
"""In samples. One hour reveals fast growth, and six hours reveal growth in occasional steps."""
_DAY_S = 86_400
_FORECAST = "at the current rate"

Key = tuple[str, str]
_Sample = tuple[float, int]


class Growth:
    """`rates` has the bytes per second of everything with an hour of samples."""

    def __init__(self) -> None:
        self.rates: dict[Key, float] = {}
        self.due_s = float("-inf")
        self._samples: dict[Key, collections.deque[_Sample]] = {}

    def sample(self, used_bytes: Mapping[Key, int], now_s: float) -> None:
        """Record the current usage, and forget whatever is not in it."""
        self.due_s = now_s + SAMPLE_S
        length = 2 * max(_HALF_WINDOWS) + 1
        self._samples = {
            key: self._samples.get(key) or collections.deque(maxlen=length) for key in used_bytes
        }
        self.rates = {}
        for key, samples in self._samples.items():
            samples.append((now_s, used_bytes[key]))
            if rates := [_rate(samples, half) for half in _HALF_WINDOWS if len(samples) > 2 * half]:
                self.rates[key] = max(rates)


def filling(
    facts: Facts, condition: Condition, key: Key, free_bytes: int, usage: str, next_step: str
) -> Results:
    """Report space that runs out within a day. An earlier leader's forecast stands until this one has its own."""
    rate = facts.growth.get(key)
    if rate is None:
        stored = facts.state.rows(ALERTS).get(condition.id)
        if stored and stored.cause.endswith(_FORECAST):
            yield condition.unknown()
    elif 0 <= free_bytes < rate * _DAY_S:
        cause = f"{usage}, and will be full within {free_bytes / rate // 3600 + 1:.0f}h {_FORECAST}"
        yield condition.problem("warning", cause, next_step)


def _rate(samples: Sequence[_Sample], half: int) -> float:
    """Return the slower half's rate, so that a single jump, such as an image pull, is not a trend."""
    first, middle, last = samples[-1 - 2 * half], samples[-1 - half], samples[-1]
    return min(
        (end[1] - start[1]) / (end[0] - start[0])
        for start, end in ((first, middle), (middle, last))
    )
