"""Plain text formatting for tables, key-value pairs, times, sizes, and durations.

All command output goes through `say` and `warn`, which escape terminal control sequences. Only task output (`alloc
logs`, `alloc exec`, and `alloc fs`) bypasses them.
"""

import json
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, TextIO

from nomadpy.api_client.progress import ProgressEvent
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line, printable

_UNITS = (
    (86_400_000_000_000, "d"),
    (3_600_000_000_000, "h"),
    (60_000_000_000, "m"),
    (1_000_000_000, "s"),
)
_AGES = ((365 * 86400, "y"), (30 * 86400, "mo"), (86400, "d"), (3600, "h"), (60, "m"), (1, "s"))
ZERO_TIME = "0001-01-01T00:00:00Z"


def say(text: str = "") -> None:
    """Print to stdout and flush, because the reader may be a pipe."""
    # One write keeps another thread's line from landing before the newline.
    print(_encodable(text, sys.stdout) + "\n", end="", flush=True)


def warn(text: str) -> None:
    """Print to stderr, without Python's error numbers or the API's nested error lists."""
    if "[Errno " in text or " occurred:\n" in text:
        from nomadpy.runtime.error_text import flatten_errors, without_errno

        text = flatten_errors(without_errno(text))
    print(_encodable(text, sys.stderr), file=sys.stderr, flush=True)


def show_event(event: ProgressEvent) -> None:
    """Print a library's progress."""
    (warn if event.kind == "warning" else say)(event)


def agreed(question: str) -> bool:
    """Prompt for confirmation. EOF counts as no."""
    try:
        reply = input(f"{one_line(question)} [y/N] ")
    except EOFError:
        return False
    return reply.strip() in ("y", "Y", "yes")


def say_json(value: Any) -> None:
    """Print a value as indented JSON."""
    say(json.dumps(value, indent=4, ensure_ascii=False))


def table(header: str, rows: Iterable[Sequence[object]]) -> str:
    """Format a table with two spaces between columns. `header` is pipe-separated. Empty cells show as <none>."""
    lines = [header.split("|")]
    lines += [[_cell(cell) for cell in row] for row in rows]
    widths = [max(len(line[i]) for line in lines) for i in range(len(lines[0]))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    )


def pairs(rows: Iterable[tuple[str, object]]) -> str:
    """Format `Name = value` lines with the equals signs aligned."""
    listed = [(name, _cell(value)) for name, value in rows]
    width = max((len(name) for name, _ in listed), default=0)
    return "\n".join(f"{name.ljust(width)} = {value}" for name, value in listed)


def section(title: str, body: str) -> None:
    """Format a titled section, set off by a blank line."""
    say(f"\n{title}\n{body}")


def now_ns() -> int:
    """Return the local wall clock time."""
    return SystemClock().now_ns()


def stamp(ns: int | None = None) -> str:
    """Format a time as RFC 3339 in UTC, to the second. Defaults to now, and returns N/A for 0."""
    if ns == 0:
        return "N/A"
    seconds = (now_ns() if ns is None else ns) / 1e9
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def stamp_text(text: str | None) -> str:
    """Truncate an RFC 3339 string to the second. Returns N/A if it is empty or Go's zero time."""
    if not text or text.startswith("0001-"):
        return "N/A"
    return text[:19] + "Z"


def age(ns: int) -> str:
    """Format a past time with at most two units, such as "2h5m ago"."""
    if not ns:
        return "N/A"
    return f"{_span(now_ns() - ns)} ago"


def until(ns: int) -> str:
    """Format a future time, such as "2h5m from now"."""
    return f"{_span(ns - now_ns())} from now"


def _span(ns: int) -> str:
    seconds = max(0, ns // 1_000_000_000)
    words: list[str] = []
    for unit_s, unit in _AGES:
        if len(words) == 2:
            break
        count, rest = divmod(seconds, unit_s)
        if count:
            words.append(f"{count}{unit}")
        elif words:
            break
        seconds = rest
    return "".join(words) or "0s"


def duration(ns: int) -> str:
    """Format a duration in Go's style, to the second, such as 1h30m0s."""
    if abs(ns) < 1_000_000_000:
        return f"{ns // 1_000_000}ms" if ns else "0s"
    sign, remaining = ("-", -ns) if ns < 0 else ("", ns)
    hours, remaining = divmod(remaining, _UNITS[1][0])
    minutes, remaining = divmod(remaining, _UNITS[2][0])
    seconds = remaining // _UNITS[3][0]
    head = f"{hours}h" if hours else ""
    middle = f"{minutes}m" if hours or minutes else ""
    return f"{sign}{head}{middle}{seconds}s"


def short(identity: str | None, length: int = 8) -> str:
    """Truncate an ID for display."""
    return (identity or "")[:length]


def _cell(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    text = "" if value is None else one_line(str(value))
    return text if text else "<none>"


def _encodable(text: str, stream: TextIO) -> str:
    """Escape characters that the stream cannot encode, using escapes that are also valid in JSON."""
    text = printable(text)
    # A live display replaces the stream with a proxy that has no encoding.
    encoding = getattr(stream, "rich_proxied_file", stream).encoding or "utf-8"
    try:
        text.encode(encoding)
    except UnicodeEncodeError:
        return "".join(char if char.isascii() else json.dumps(char)[1:-1] for char in text)
    return text
