"""Parse and evaluate objectives, such as `recovery < 10s` or `kill=web: errors < 5%`. Pure."""

import re
from collections.abc import Sequence

import msgspec

from nomadpy.chaos.experiment.verdict import latency_ns
from nomadpy.faults.history import Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.hcl.durations import parse_duration
from nomadpy.runtime.units import SECOND

MAX_LENGTH = 300
_FORM = re.compile(
    r"(?:(\S+) *: *)?(errors|recovery|max|p[1-9]\d?(?:\.\d+)?) *(<=|<|=) *(\d+(?:\.\d+)?) *(%|[a-z][a-z0-9.]*|)",
    re.ASCII,
)
_HINT = (
    "write it as 'recovery < 10s', 'p99 < 500ms', 'deploy: errors = 0' or 'kill=web: errors < 5%'"
)


class Objective(msgspec.Struct, frozen=True, kw_only=True):
    """A limit for the faults in `scope`, or for all. Its `unit` is "s", "%", or "" for a count."""

    text: str
    scope: str
    metric: str
    limit: float
    unit: str
    is_inclusive: bool

    def applies_to(self, fault: str, service: str = "") -> bool:
        """Whether the scope is the fault's name, its kind, its service, or KIND=SERVICE."""
        kind = fault.partition("=")[0]
        return self.scope in ("", fault, kind, service, f"{kind}={service}")

    def measure(self, calls: Sequence[Call]) -> float:
        """Return the errors or latency of some requests. Latency includes failures, so that timeouts count."""
        if self.metric == "errors":
            failed = sum(call.done.type != "ok" for call in calls)
            return 100 * failed / len(calls) if self.unit and calls else failed
        fraction = 1.0 if self.metric == "max" else float(self.metric[1:]) / 100
        return quantile(sorted(map(latency_ns, calls)), fraction) / SECOND

    def violation(self, value: float) -> str:
        """Describe how a measurement misses the objective, or return ""."""
        if value < self.limit or (self.is_inclusive and value == self.limit):
            return ""
        measured = duration_text(value) if self.unit == "s" else f"{round(value, 2):g}{self.unit}"
        return f'"{self.text}" was not met: measured {measured}'


def duration_text(seconds: float) -> str:
    """Format a latency."""
    return f"{seconds * 1000:.0f}ms" if seconds < 1 else f"{seconds:.1f}s"


def parse_objective(text: str) -> Objective:
    """Parse `[FAULT:] METRIC < LIMIT`. Raises ValueError with the expected syntax."""
    text = text.removeprefix("\ufeff").strip()
    if len(text) > MAX_LENGTH:
        raise ValueError(f"an objective is limited to {MAX_LENGTH} characters")
    invalid = ValueError(f'"{text[:80]}" is not a valid objective: {_HINT}')
    if (form := _FORM.fullmatch(text)) is None:
        raise invalid
    scope, metric, operator, number, unit = form.groups("")
    if metric == "errors":
        limit = float(number)
        if unit not in ("%", "") or (unit and limit > 100):
            raise invalid
    else:
        try:
            limit, unit = parse_duration(number + unit) / SECOND, "s"
        except ValueError as cause:
            raise invalid from cause
    if operator == ("=" if limit else "<"):
        raise invalid
    return Objective(
        text=text, scope=scope, metric=metric, limit=limit, unit=unit, is_inclusive=operator != "<"
    )
