"""Parse the parameters of queries about requests. Pure. Invalid values raise InvalidRequestError."""

import re
from collections.abc import Mapping

from nomadpy.hcl.durations import parse_duration
from nomadpy.models.network.requests import MAX_LISTED, MAX_PATH, RETENTION_S
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.observability.usage.parameters import parse_time_s

DEFAULT_LISTED = 100


def period_s(flags: Mapping[str, str], now_s: int) -> tuple[int, int | None]:
    """Return `since` and `until`, which is None for the present."""
    since = flags.get("since") or "15m"
    since_s = parse_time_s("since", since, now_s)
    until_s = parse_time_s("until", flags.get("until") or "0s", now_s)
    if since_s > min(until_s, now_s):
        raise InvalidRequestError(f'since "{since}" must be in the past and earlier than until')
    if since_s < now_s - RETENTION_S:
        raise InvalidRequestError(
            f'since "{since}" is too old: the limit is 24h, but `nomadpy service usage` has a week of totals'
        )
    return since_s, until_s if until_s < now_s else None


def cursor_ns(text: str) -> int:
    """Return the time in the `after` parameter."""
    if not re.fullmatch(r"[0-9]{1,19}", text):
        raise InvalidRequestError(f'invalid after "{text}": use the Cursor of an earlier response')
    return int(text)


def limit(flags: Mapping[str, str]) -> int:
    """Return the number of requests to list."""
    text = flags.get("limit") or str(DEFAULT_LISTED)
    if not re.fullmatch(r"[0-9]{1,4}", text) or not 1 <= int(text) <= MAX_LISTED:
        raise InvalidRequestError(f'invalid limit "{text}": use a number from 1 to {MAX_LISTED}')
    return int(text)


def statuses(flags: Mapping[str, str]) -> tuple[str, ...]:
    """Return the distinct status codes and classes."""
    text = flags.get("status", "")
    given = tuple(dict.fromkeys(text.lower().split(","))) if text else ()
    if not all(re.fullmatch(r"[1-5]([0-9]{2}|xx)", status) for status in given):
        raise InvalidRequestError(f'invalid status "{text}": use codes or classes, such as 404,5xx')
    return given


def path(flags: Mapping[str, str]) -> str:
    """Return the path prefix."""
    text = flags.get("path", "")
    if text and (not re.fullmatch(r"/[!-~]*", text) or "?" in text or len(text) > MAX_PATH):
        raise InvalidRequestError(
            f'invalid path "{text[:80]}": use a URL-encoded prefix such as /api, of at most '
            f"{MAX_PATH} characters and without a query string"
        )
    return text


def min_latency_ms(flags: Mapping[str, str]) -> int:
    """Return the `slower_than` parameter."""
    text = flags.get("slower_than") or "0s"
    try:
        latency_ns = parse_duration(text)
    except ValueError:
        latency_ns = -1
    if not 0 <= latency_ns <= RETENTION_S * SECOND:
        raise InvalidRequestError(f'invalid slower_than "{text}": use a duration such as 500ms')
    return latency_ns * 1000 // SECOND
