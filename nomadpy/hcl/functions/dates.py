"""Date and time functions. Timestamps are RFC 3339 strings."""

import re
from datetime import datetime, timedelta

from nomadpy.hcl.durations import parse_duration
from nomadpy.hcl.functions.signature import Function, FunctionError, text

_MONTHS = (
    "January February March April May June July August September October November December".split()
)
_DAYS = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday".split()
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)")
_PART = re.compile(r"'(?:[^']|'')*'|([A-Za-z])\1*|[^A-Za-z']+|'")


def _time(value: str) -> datetime:
    if _TIME.fullmatch(value):
        try:
            return datetime.fromisoformat(value)
        except ValueError:
            pass
    raise FunctionError("the value is not a valid timestamp, such as 2026-03-05T17:08:09Z")


def _format(spec: str, timestamp: str) -> str:
    parsed = _time(timestamp)
    return "".join(_part(match.group(), parsed, timestamp) for match in _PART.finditer(spec))


def _part(word: str, at: datetime, timestamp: str) -> str:
    if word == "'":
        raise FunctionError("the format string has an unterminated quote")
    if word[0] == "'":
        return word[1:-1].replace("''", "'")
    if not word[0].isalpha():
        return word
    offset = "+00:00" if timestamp.endswith("Z") else timestamp[-6:]
    afternoon = at.hour >= 12
    known = {
        "YYYY": f"{at.year:04}",
        "YY": f"{at.year % 100:02}",
        "MMMM": _MONTHS[at.month - 1],
        "MMM": _MONTHS[at.month - 1][:3],
        "MM": f"{at.month:02}",
        "M": str(at.month),
        "DD": f"{at.day:02}",
        "D": str(at.day),
        "EEEE": _DAYS[at.weekday()],
        "EEE": _DAYS[at.weekday()][:3],
        "hh": f"{at.hour:02}",
        "h": str(at.hour),
        "HH": f"{(at.hour - 1) % 12 + 1:02}",
        "H": str((at.hour - 1) % 12 + 1),
        "AA": "PM" if afternoon else "AM",
        "aa": "pm" if afternoon else "am",
        "mm": f"{at.minute:02}",
        "m": str(at.minute),
        "ss": f"{at.second:02}",
        "s": str(at.second),
        "ZZZZZ": offset,
        "ZZZZ": offset.replace(":", ""),
        "ZZZ": "UTC" if offset == "+00:00" else offset.replace(":", ""),
        "Z": "Z" if offset == "+00:00" else offset,
    }
    if word not in known:
        raise FunctionError(f'invalid date format verb "{word}"; put literal text in single quotes')
    return known[word]


def _add(timestamp: str, duration: str) -> str:
    parsed = _time(timestamp)
    try:
        moved = parsed + timedelta(microseconds=parse_duration(duration) // 1000)
    except (ValueError, OverflowError) as cause:
        raise FunctionError(
            "the value is not a valid duration, such as 1h30m, or the result is out of range"
        ) from cause
    return moved.replace(microsecond=0).isoformat().replace("+00:00", "Z")


FUNCTIONS = [
    Function("formatdate", _format, (text("format"), text("time"))),
    Function("timeadd", _add, (text("timestamp"), text("duration"))),
]
