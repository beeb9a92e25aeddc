"""Parse and evaluate abort conditions, such as `errors > 5 % over 10s` or `p99 > 500ms`. Pure."""

import re
from collections import deque

import msgspec

from nomadpy.faults.history import Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.hcl.durations import parse_duration
from nomadpy.runtime.units import SECOND

WINDOW_S = 10.0
"""The default evaluation window."""
LONGEST_WINDOW_S = 3600.0
FEWEST = 10
"""The minimum number of completed requests for a meaningful result."""

_FORM = re.compile(
    r"\s*(errors|p\d{1,2}(?:\.\d+)?)\s*>\s*([0-9.]+)\s*(%|[a-z]+)\s*(?:over\s+(\S+)\s*)?",
    re.ASCII | re.IGNORECASE,
)


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """An abort condition. `quantile` is None for the error rate. `most` is the threshold, as a fraction or in milliseconds."""

    text: str
    quantile: float | None
    most: float
    window_s: float = WINDOW_S


def parse_condition(text: str) -> Condition:
    """Parse a condition. Raises ValueError with the expected syntax."""
    form = _FORM.fullmatch(text)
    hint = "write it as 'errors > 5 %', 'errors > 5 % over 30s' or 'p99 > 500ms'"
    if form is None:
        raise ValueError(f'"{text[:80]}" is not a valid condition: {hint}')
    metric, number, unit, window = form[1].lower(), form[2], form[3], form[4]
    if (metric == "errors") != (unit == "%"):
        raise ValueError(
            f'"{text[:80]}": errors take a percentage, and percentiles take a duration; {hint}'
        )
    try:
        window_s = parse_duration(window) / SECOND if window else WINDOW_S
        if metric == "errors":
            fraction, threshold = None, float(number) / 100
        else:
            fraction, threshold = float(metric[1:]) / 100, parse_duration(number + unit) / 1e6
    except ValueError as cause:
        raise ValueError(f'"{text[:80]}": {cause}; {hint}') from cause
    if metric == "errors" and threshold >= 1:
        raise ValueError(f'"{text[:80]}": the error rate cannot exceed 100 %')
    if not 1 <= window_s <= LONGEST_WINDOW_S:
        raise ValueError(f'"{text[:80]}": the window must be between 1s and 1h')
    return Condition(text=text.strip(), quantile=fraction, most=threshold, window_s=window_s)


class Watch:
    """The requests that completed within a condition's window."""

    def __init__(self, condition: Condition) -> None:
        self.condition = condition
        self._ended: deque[tuple[int, bool, float]] = deque()

    def add(self, call: Call) -> None:
        """Add a request that has just ended."""
        now = call.done.time
        self._ended.append((now, call.done.type == "ok", (now - call.start_ns) / 1e6))
        while self._ended[0][0] < now - self.condition.window_s * SECOND:
            self._ended.popleft()

    def too_much(self) -> str:
        """Describe the violation if the threshold is exceeded, or return ""."""
        if len(self._ended) < FEWEST:
            return ""
        count = f"of {len(self._ended)} requests"
        if self.condition.quantile is None:
            share = sum(not good for _, good, _ in self._ended) / len(self._ended)
            return f"{share:.1%} {count} failed" if share > self.condition.most else ""
        # Include the latency of failed requests, so that timeouts count.
        latency_ms = quantile(sorted(ms for _, _, ms in self._ended), self.condition.quantile)
        return f"{latency_ms:.0f} ms {count}" if latency_ms > self.condition.most else ""
