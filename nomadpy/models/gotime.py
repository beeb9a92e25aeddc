"""Times as Go writes them in JSON: RFC 3339, UTC, up to nine decimals without trailing zeros."""

import functools
from datetime import UTC, datetime, timedelta

from nomadpy.models.base import ZERO_TIME

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def from_ns(moment_ns: int) -> str:
    """Format Unix nanoseconds as a timestamp. 0 is Go's zero time.

    >>> from_ns(1_795_393_293_848_282_077)
    '2026-11-23T00:21:33.848282077Z'
    """
    if moment_ns == 0:
        return ZERO_TIME
    seconds, nanos = divmod(moment_ns, 1_000_000_000)
    fraction = f".{nanos:09d}".rstrip("0").rstrip(".")
    return f"{_whole_seconds(seconds)}{fraction}Z"


@functools.lru_cache(maxsize=4)
def _whole_seconds(seconds: int) -> str:
    """Most calls are for the current time."""
    return (_EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S")


def to_ns(text: str) -> int:
    """Parse a timestamp to Unix nanoseconds. The zero time and "" are 0. Raises ValueError if it is invalid."""
    if not text or text == ZERO_TIME:
        return 0
    head, _, rest = text.partition(".")
    digits = ""
    if rest:
        digits = rest[: len(rest) - len(rest.lstrip("0123456789"))]
        zone = rest[len(digits) :]
    else:
        head, zone = (head[:-1], "Z") if head.endswith("Z") else (head[:-6], head[-6:])
    parsed = datetime.fromisoformat(head + ("+00:00" if zone == "Z" else zone))
    elapsed = parsed - _EPOCH
    return (elapsed.days * 86_400 + elapsed.seconds) * 1_000_000_000 + int((digits + "0" * 9)[:9])
