"""Parse the parameters of usage queries. Pure. Invalid values raise InvalidRequestError."""

import math
import re
from collections.abc import Mapping
from datetime import datetime

from nomadpy.hcl.durations import parse_duration
from nomadpy.models.usage import (
    COARSE_STEP_S,
    FINE_RETENTION_S,
    FINE_STEP_S,
    GROUPINGS,
    RESOURCE_METRICS,
    RETENTION_S,
    TRAFFIC_METRICS,
    UsageRead,
    Window,
)
from nomadpy.runtime.errors import InvalidRequestError

DEFAULT_POINTS = 240
MAX_POINTS = 10_000
MAX_NAMES = 1000
MAX_PRICE = 1e12

_FINE_STEPS_S = (FINE_STEP_S, 30, 60, 120, 300)
"""Divisors of COARSE_STEP_S, so that no interval spans both resolutions."""
_SLACK_S = 60
"""Lets "an hour ago" by a slightly different clock still select fine-grained data."""
_DAYS = re.compile(r"([0-9]{1,4})d")


def history_window(flags: Mapping[str, str], now_s: int) -> Window:
    """Return the intervals that cover `since` to `until`, aligned to multiples of the step.

    `step` takes precedence over `points`. The step is rounded up to a resolution that clients have for the whole range.
    """
    since_s, until_s = _range(flags, now_s, default="1h")
    if text := flags.get("step"):
        wanted_s = _duration_s(text)
        if wanted_s is None or not 0 < wanted_s <= RETENTION_S:
            raise InvalidRequestError(
                f'invalid step "{text}": use a duration of up to 7d, such as 1m'
            )
    else:
        wanted_s = max(1, until_s - since_s) / _points(flags)
    fine_s = _FINE_STEPS_S if _has_fine_resolution(since_s, now_s) else ()
    step_s = next(
        (step_s for step_s in fine_s if step_s >= wanted_s),
        math.ceil(wanted_s / COARSE_STEP_S) * COARSE_STEP_S,
    )
    return _aligned(since_s, until_s, step_s)


def total_window(flags: Mapping[str, str], now_s: int) -> Window:
    """Return a single interval that covers `since` to `until`."""
    since_s, until_s = _range(flags, now_s, default="1d")
    window = _aligned(
        since_s, until_s, FINE_STEP_S if _has_fine_resolution(since_s, now_s) else COARSE_STEP_S
    )
    return Window(window.start_s, window.end_s - window.start_s, 1)


def grouping(request: UsageRead) -> str:
    """Return the `by` parameter, after checking that the filters apply to it."""
    group_by = request.flags.get("by") or "task"
    if group_by not in GROUPINGS:
        raise InvalidRequestError(f'invalid by "{group_by}": use one of {", ".join(GROUPINGS)}')
    if request.jobs and group_by in ("node", "service"):
        raise InvalidRequestError(f"job cannot be combined with by={group_by}")
    if request.services and group_by != "service":
        raise InvalidRequestError("service requires by=service")
    return group_by


def names(given: tuple[str, ...], parameter: str) -> tuple[str, ...]:
    """Return the values of a repeatable filter."""
    if len(given) > MAX_NAMES:
        raise InvalidRequestError(
            f"{parameter} is repeated {len(given)} times, but the limit is {MAX_NAMES}; omit it to select all"
        )
    return given


def metrics(request: UsageRead, by: str) -> tuple[str, ...]:
    """Return the requested metrics, or all that the grouping has."""
    known = TRAFFIC_METRICS if by == "service" else RESOURCE_METRICS
    for name in request.metrics:
        if name not in known:
            raise InvalidRequestError(
                f'unknown metric "{name}" for by={by}: use one of {", ".join(known)}'
            )
    return tuple(dict.fromkeys(request.metrics or known))


def price(flags: Mapping[str, str], name: str) -> float | None:
    """Return a price, or None if it is not set."""
    if not (text := flags.get(name)):
        return None
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not 0 <= value <= MAX_PRICE:
        raise InvalidRequestError(
            f'invalid {name} "{text}": use a non-negative number without a currency, such as 0.02'
        )
    return value


def _points(flags: Mapping[str, str]) -> int:
    text = flags.get("points") or str(DEFAULT_POINTS)
    if not re.fullmatch(r"[0-9]{1,5}", text) or not 1 <= int(text) <= MAX_POINTS:
        raise InvalidRequestError(f'invalid points "{text}": use a number from 1 to {MAX_POINTS}')
    return int(text)


def _range(flags: Mapping[str, str], now_s: int, *, default: str) -> tuple[int, int]:
    """Return `since` and `until`, limited to the retention period."""
    since, until = flags.get("since") or default, flags.get("until") or "0s"
    since_s = parse_time_s("since", since, now_s)
    until_s = parse_time_s("until", until, now_s)
    if since_s > min(until_s, now_s):
        raise InvalidRequestError(f'since "{since}" must be in the past and earlier than until')
    if until_s <= now_s - RETENTION_S:
        raise InvalidRequestError(f'until "{until}" is too old: usage is kept for 7 days')
    return max(since_s, now_s - RETENTION_S), min(until_s, now_s)


def parse_time_s(name: str, text: str, now_s: int) -> int:
    """Return the Unix time in a parameter, which is a duration before now or an RFC 3339 time."""
    ago_s = _duration_s(text)
    if ago_s is not None and ago_s >= 0:
        return now_s - math.ceil(ago_s)
    try:
        timestamp = datetime.fromisoformat(text)
    except ValueError:
        timestamp = None
    if timestamp is None or timestamp.tzinfo is None:
        raise InvalidRequestError(
            f'invalid {name} "{text}": use a duration such as 30m or 7d, or a time such as 2030-01-02T15:04:05Z'
        )
    return int(timestamp.timestamp())


def _duration_s(text: str) -> float | None:
    if days := _DAYS.fullmatch(text):
        return int(days[1]) * 86400
    try:
        return parse_duration(text) / 1e9
    except ValueError:
        return None


def _has_fine_resolution(since_s: int, now_s: int) -> bool:
    return since_s >= now_s - FINE_RETENTION_S - _SLACK_S


def _aligned(since_s: int, until_s: int, step_s: int) -> Window:
    first = since_s // step_s
    return Window(first * step_s, step_s, until_s // step_s - first + 1)
