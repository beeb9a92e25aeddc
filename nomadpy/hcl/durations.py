"""Convert between Go duration strings, such as `1h30m`, and nanoseconds."""

import re

from nomadpy.runtime.units import SECOND

NANOSECOND = 1
MICROSECOND = 1_000
MILLISECOND = 1_000_000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE

_MAX = (1 << 63) - 1
_DIGITS = 19  # of _MAX
_UNITS = {
    "ns": NANOSECOND,
    "us": MICROSECOND,
    "µs": MICROSECOND,  # micro sign
    "μs": MICROSECOND,  # Greek mu
    "ms": MILLISECOND,
    "s": SECOND,
    "m": MINUTE,
    "h": HOUR,
}
# Treat everything between two numbers as the unit, so that the error can name an unknown one.
_PART = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)")


def parse_duration(text: str) -> int:
    """Convert a Go duration such as `-1.5h`, `300ms` or `2h45m` to nanoseconds.

    Raises ValueError with the same messages as Go's time.ParseDuration.
    """
    quoted = go_quote(text)
    rest = text
    sign = 1
    if rest[:1] in ("+", "-"):
        sign = -1 if rest[0] == "-" else 1
        rest = rest[1:]
    if rest == "0":
        return 0
    if not rest:
        raise ValueError(f"time: invalid duration {quoted}")
    total = 0
    position = 0
    while position < len(rest):
        part = _PART.match(rest, position)
        assert part is not None  # every piece of the pattern may be empty
        whole, fraction, unit = part.group(1), part.group(2), part.group(3)
        if not whole and not fraction:
            raise ValueError(f"time: invalid duration {quoted}")
        if len(whole) > _DIGITS:
            raise ValueError(f"time: invalid duration {quoted}")
        if not unit:
            raise ValueError(f"time: missing unit in duration {quoted}")
        scale = _UNITS.get(unit)
        if scale is None:
            raise ValueError(f"time: unknown unit {go_quote(unit)} in duration {quoted}")
        total += int(whole or "0") * scale
        if fraction := (fraction or "")[:_DIGITS]:
            total += int(fraction) * scale // 10 ** len(fraction)
        if total > _MAX:
            raise ValueError(f"time: invalid duration {quoted}")
        position = part.end()
    return sign * total


def duration_or_none(text: str) -> int | None:
    """Like `parse_duration`, for callers that word the error themselves."""
    try:
        return parse_duration(text)
    except ValueError:
        return None


def format_duration(ns: int) -> str:
    """Format a duration as Go does: `1h30m0s`, `1.5s`, `300ms`, `0s`."""
    if ns == 0:
        return "0s"
    sign = "-" if ns < 0 else ""
    remaining = abs(ns)
    if remaining < SECOND:
        for unit, scale in (("ms", MILLISECOND), ("µs", MICROSECOND), ("ns", NANOSECOND)):
            if remaining >= scale:
                return f"{sign}{_decimal(remaining, scale)}{unit}"
    hours, remaining = divmod(remaining, HOUR)
    minutes, remaining = divmod(remaining, MINUTE)
    text = f"{_decimal(remaining, SECOND)}s"
    if hours:
        text = f"{hours}h{minutes}m{text}"
    elif minutes:
        text = f"{minutes}m{text}"
    return sign + text


def go_quote(text: str) -> str:
    """Return `text` in double quotes, escaped as Go's %q does for printable text."""
    return f'"{text.translate(_ESCAPES)}"'


_ESCAPES = str.maketrans(
    {
        **{chr(code): f"\\x{code:02x}" for code in (*range(0x20), 0x7F)},
        '"': '\\"',
        "\\": "\\\\",
        "\n": "\\n",
        "\r": "\\r",
        "\t": "\\t",
        "\a": "\\a",
        "\b": "\\b",
        "\f": "\\f",
        "\v": "\\v",
    }
)


def _decimal(value: int, scale: int) -> str:
    """Return value / scale exactly, without trailing zeros."""
    whole, rest = divmod(value, scale)
    if not rest:
        return str(whole)
    digits = len(str(scale)) - 1
    return f"{whole}.{str(rest).rjust(digits, '0').rstrip('0')}"
