"""Format text for people, and escape control sequences, invisible characters and line breaks in it."""

from collections.abc import Iterable

_CONTROL_CHARACTERS = (
    *range(0x20),
    *range(0x7F, 0xA0),
    # Bidirectional control characters, which change the order in which a line is displayed.
    0x061C,
    0x200E,
    0x200F,
    *range(0x2028, 0x202F),
    *range(0x2066, 0x206A),
    0xFEFF,
)
_SHORT = {0x09: "\\t", 0x0A: "\\n", 0x0D: "\\r"}
# Use JSON escapes, so that JSON stays valid.
_ONE_LINE = {code: _SHORT.get(code, f"\\u{code:04x}") for code in _CONTROL_CHARACTERS}
_LINES = {code: escape for code, escape in _ONE_LINE.items() if code not in (0x09, 0x0A)}


def printable(text: str) -> str:
    r"""Escape terminal control characters other than newlines and tabs. ESC becomes \u001b."""
    return text if text.isprintable() else text.translate(_LINES)


def one_line(text: str) -> str:
    r"""Like `printable`, but on one line: a newline becomes \n."""
    return text if text.isprintable() else text.translate(_ONE_LINE)


def each_line(texts: Iterable[str]) -> str:
    """Join strings one per line, even if they contain line breaks."""
    return "\n".join(map(one_line, texts))


def in_sentence(names: Iterable[str]) -> str:
    """Join names as in "a, b and c"."""
    *others, last = list(names) or [""]
    return f"{', '.join(others)} and {last}" if others else last


def counted(count: int, noun: str) -> str:
    """Return "1 call" or "2 calls", for a noun with a regular plural."""
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"


def size(count: float) -> str:
    """Format a byte count in binary units."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(count) < 1024 or unit == "TiB":
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    raise AssertionError("unreachable")
