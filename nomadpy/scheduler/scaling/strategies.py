"""The Nomad Autoscaler's strategies, which convert a measurement to a desired count. Pure.

Names, defaults, and formulas come from its strategy plugin documentation, with one difference: an average is
extrapolated from the allocations that were measured, not from the count, so allocations that are still starting do
not trigger more scaling.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

_MAX_COUNT = 1e9
_ROUNDING = 1e-9
"""The floating-point tolerance when rounding up a count times a factor such as 0.1."""


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
    """A source's response.

    points: the values, oldest first, or [] if there is nothing to measure yet. of: the number of allocations that
    the value is averaged over, or None if it is not an average.
    """

    points: tuple[float, ...]
    of: int | None = None


class Advice(msgspec.Struct, frozen=True):
    """A strategy's recommendation. count: None if it has none. why: a clause that follows "because"."""

    count: int | None
    why: str = ""


class Strategy(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The base class for strategies.

    `max_up` and `max_down` limit how many allocations one step adds or removes; 0 means no limit.
    """

    max_up: int = 0
    max_down: int = 0

    @property
    def measures(self) -> bool:
        """Whether it needs a query."""
        return True

    def text(self) -> str:
        """Briefly describe the strategy's goal."""
        raise NotImplementedError

    def advise(self, found: Measurement, count: int) -> Advice:
        """Return the recommendation for a measurement, given the group's current count."""
        if not found.points:
            return Advice(None, "there is nothing to measure yet")
        advice = self.wanted(found, count)
        if advice.count is None:
            return advice
        maximum = count + self.max_up if self.max_up else advice.count
        minimum = count - self.max_down if self.max_down else 0
        return Advice(max(0, minimum, min(advice.count, maximum)), advice.why)

    def wanted(self, found: Measurement, count: int) -> Advice:
        """Like `advise`, but without the step limits. The measurement has at least one point."""
        raise NotImplementedError


class TargetValue(Strategy, frozen=True, kw_only=True, tag="target-value"):
    """Keeps a metric at a target, assuming that it halves when the count doubles.

    `threshold` is the tolerated relative deviation.
    """

    target: float
    threshold: float = 0.01

    def text(self) -> str:
        """See Strategy."""
        return f"target-value {self.target:g}"

    def wanted(self, found: Measurement, count: int) -> Advice:
        """See Strategy."""
        value = found.points[-1]
        factor = value / self.target if self.target else value
        reason = f"measured {_number(value)} against a target of {self.target:g}"
        if count == 0:
            return Advice(_up(factor), reason)
        if abs(factor - 1) <= self.threshold:
            return Advice(None, reason)
        measured = count if found.of is None else min(found.of, count)
        unmeasured = count - measured
        # Unmeasured allocations count as idle when scaling out, and as loaded when scaling in.
        scale_out_count, scale_in_count = (
            _up(measured * factor),
            _up(measured * factor) + unmeasured,
        )
        return Advice(
            scale_out_count if scale_out_count > count else min(scale_in_count, count), reason
        )


class Threshold(Strategy, frozen=True, kw_only=True, tag="threshold"):
    """Scales by one step while the metric is between two bounds. Exactly one of delta, percentage, or value is set.

    needed: how many points must be within the bounds; one is enough if the source provides only one.
    """

    lower: float = -math.inf
    upper: float = math.inf
    delta: int | None = None
    percentage: float | None = None
    value: int | None = None
    needed: int = 5

    def text(self) -> str:
        """See Strategy."""
        return f"threshold {self.lower:g} to {self.upper:g}"

    def wanted(self, found: Measurement, count: int) -> Advice:
        """See Strategy."""
        value = found.points[-1]
        points_in_range = sum(self.lower <= point < self.upper for point in found.points)
        bounds = f"{self.lower:g} and {self.upper:g}"
        if points_in_range < min(self.needed, len(found.points)):
            return Advice(None, f"measured {_number(value)}, which is not between {bounds}")
        reason = f"measured {_number(value)}, which is between {bounds}"
        if self.delta is not None:
            return Advice(count + self.delta, reason)
        if self.percentage is not None:
            return Advice(_up(count * (1 + self.percentage / 100)), reason)
        return Advice(self.value, reason)


class FixedValue(Strategy, frozen=True, kw_only=True, tag="fixed-value"):
    """Always recommends the same count."""

    value: int

    @property
    def measures(self) -> bool:
        """See Strategy."""
        return False

    def text(self) -> str:
        """See Strategy."""
        return f"fixed-value {self.value}"

    def wanted(self, found: Measurement, count: int) -> Advice:  # noqa: ARG002
        """See Strategy."""
        return Advice(self.value, f"the fixed value is {self.value}")


class PassThrough(Strategy, frozen=True, kw_only=True, tag="pass-through"):
    """Uses the measured value as the count."""

    def text(self) -> str:
        """See Strategy."""
        return "pass-through"

    def wanted(self, found: Measurement, count: int) -> Advice:  # noqa: ARG002
        """See Strategy."""
        value = found.points[-1]
        return Advice(int(max(-_MAX_COUNT, min(value, _MAX_COUNT))), f"measured {_number(value)}")


def _up(value: float) -> int:
    return math.ceil(max(-_MAX_COUNT, min(value, _MAX_COUNT)) - _ROUNDING)


def _number(value: float) -> str:
    return f"{value:.4g}" if abs(value) < 10_000 else f"{value:.0f}"


# -- parsing -------------------------------------------------------------------------------------------------


class _Body:
    """Reads the settings in one strategy block and collects errors."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values
        self.problems: list[str] = []

    def number(self, name: str) -> float | None:
        value = self._values.get(name)
        if value is None or value == "":
            return None
        try:
            parsed = float(value) if isinstance(value, str | int | float) else math.nan
        except ValueError, OverflowError:
            parsed = math.nan
        if isinstance(value, bool) or not math.isfinite(parsed):
            self.problems.append(f"{name} must be a number, not {str(value)[:80]!r}")
            return None
        return parsed

    def whole(self, name: str, low: int | None = None) -> int | None:
        value = self.number(name)
        if value is None:
            return None
        if value != int(value) or abs(value) > 1e9 or (low is not None and value < low):
            minimum_text = "" if low is None else f" of at least {low}"
            self.problems.append(f"{name} must be a whole number{minimum_text}, not {value:g}")
            return None
        return int(value)

    def steps(self) -> dict[str, int]:
        return {
            "max_up": self.whole("max_scale_up", 0) or 0,
            "max_down": self.whole("max_scale_down", 0) or 0,
        }


def _target_value(body: _Body) -> Strategy | None:
    target = body.number("target")
    tolerance = body.number("threshold")
    if target is None or target < 0:
        body.problems.append("requires a non-negative target")
        return None
    if tolerance is not None and tolerance < 0:
        body.problems.append("threshold must not be negative")
    return TargetValue(
        target=target, threshold=0.01 if tolerance is None else tolerance, **body.steps()
    )


def _threshold(body: _Body) -> Strategy | None:
    lower, upper = body.number("lower_bound"), body.number("upper_bound")
    delta, percentage = body.whole("delta"), body.number("percentage")
    value, needed = body.whole("value", 0), body.whole("within_bounds_trigger", 0)
    if lower is None and upper is None:
        body.problems.append("requires lower_bound or upper_bound")
    if sum(setting is not None for setting in (delta, percentage, value)) != 1:
        body.problems.append("requires exactly one of delta, percentage, or value")
    return Threshold(
        lower=-math.inf if lower is None else lower,
        upper=math.inf if upper is None else upper,
        delta=delta,
        percentage=percentage,
        value=value,
        needed=5 if needed is None else needed,
        **body.steps(),
    )


def _fixed_value(body: _Body) -> Strategy | None:
    value = body.whole("value", 0)
    if value is None:
        body.problems.append("requires a value that is a non-negative integer")
        return None
    return FixedValue(value=value)


def _pass_through(body: _Body) -> Strategy | None:
    return PassThrough(**body.steps())


_READERS: dict[str, Callable[[_Body], Strategy | None]] = {
    "target-value": _target_value,
    "threshold": _threshold,
    "fixed-value": _fixed_value,
    "pass-through": _pass_through,
}


_STEPS = ("max_scale_up", "max_scale_down")
SETTINGS: dict[str, tuple[str, ...]] = {
    "target-value": ("target", "threshold", *_STEPS),
    "threshold": (
        "lower_bound",
        "upper_bound",
        "delta",
        "percentage",
        "value",
        "within_bounds_trigger",
        *_STEPS,
    ),
    "fixed-value": ("value",),
    "pass-through": _STEPS,
}
"""Each strategy's settings. Job files can have others, such as `driver`."""


def read_strategy(name: str, values: Mapping[str, Any]) -> tuple[Strategy | None, list[str]]:
    """Return the strategy of a block `strategy "NAME" { ... }`, and its errors."""
    reader = _READERS.get(name)
    if reader is None:
        return None, [f'unknown strategy "{name}"; available: {", ".join(_READERS)}']
    body = _Body(values)
    strategy = reader(body)
    return strategy, [f'strategy "{name}" {problem}' for problem in body.problems]
