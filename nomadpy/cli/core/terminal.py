"""Terminal support: size, colors, and a block of lines that is redrawn in place.

Pipes and files get plain lines, with no colors or redrawing.
"""

import contextlib
import os
import sys
import threading
import unicodedata
from collections.abc import Callable
from typing import NamedTuple, TextIO

from nomadpy.cli.core.flags import Options
from nomadpy.runtime.printable import printable

PAINT_S = 0.2
"""How often a live block is redrawn."""
_CODES = {"bold": "1", "dim": "2", "red": "31", "green": "32", "yellow": "33", "cyan": "36"}
_TRUE = ("1", "t", "true")


class Span(NamedTuple):
    """A run of text in one color, given as a key of _CODES or "" for the terminal's default."""

    text: str
    color: str = ""


Line = list[Span]


def wants_color(options: Options, stream: TextIO) -> bool:
    """Return whether to use color on a stream, checking flags, then the environment, then whether it is a terminal."""
    if options.on("no-color"):
        return False
    if options.on("force-color"):
        return True
    if os.environ.get("NO_COLOR") or _on("NOMAD_CLI_NO_COLOR"):
        return False
    return _on("NOMAD_CLI_FORCE_COLOR") or is_terminal(stream)


def is_terminal(stream: TextIO) -> bool:
    """Return whether the stream supports redrawing lines. TERM=dumb means that it does not."""
    return stream.isatty() and os.environ.get("TERM", "dumb") != "dumb"


def painted(line: Line, width: int, *, color: bool) -> str:
    """Render a line with its colors, truncated to a width."""
    parts: list[str] = []
    remaining = width
    for span in line:
        text = _truncate(printable(span.text), remaining)
        remaining -= columns_of(text)
        code = _CODES.get(span.color) if color and text else None
        parts.append(f"\x1b[{code}m{text}\x1b[0m" if code else text)
    return "".join(parts)


def columns_of(text: str) -> int:
    """Return a string's display width. East Asian characters take two columns, and combining characters take none."""
    if text.isascii():
        return len(text)
    return sum(_columns(character) for character in text)


def size_of(stream: TextIO) -> tuple[int, int]:
    """Return the terminal's current columns and lines, or 80 by 24 if unknown."""
    try:
        size = os.get_terminal_size(stream.fileno())
    except OSError, ValueError:
        return 80, 24
    return size.columns or 80, size.lines or 24


class LiveBlock:
    """A block of lines at the end of the output that is redrawn in place until it is closed.

    A background thread calls `lines` with the terminal width every PAINT_S.
    """

    def __init__(
        self, lines: Callable[[int], list[Line]], *, color: bool, stream: TextIO | None = None
    ) -> None:
        self._lines = lines
        self._color = color
        self._stream = stream or sys.stdout
        self._lock = threading.Lock()
        self._ended = threading.Event()
        self._drawn_widths: list[int] = []
        """The width of each line currently on screen."""
        self._thread = threading.Thread(target=self._run, name="live-block", daemon=True)
        self._thread.start()

    def above(self, text: str) -> None:
        """Print permanent lines above the block."""
        with self._lock:
            self._paint(before=text)

    def close(self) -> None:
        """Stop redrawing and leave the block's final state on screen."""
        if self._ended.is_set():
            return
        self._ended.set()
        self._thread.join()
        with self._lock:
            self._paint()

    def _run(self) -> None:
        # Stop drawing if the terminal is gone. The command will notice on its next write.
        with contextlib.suppress(OSError, ValueError):
            while not self._ended.is_set():
                with self._lock:
                    self._paint()
                self._ended.wait(PAINT_S)

    def _paint(self, before: str = "") -> None:
        columns, rows = size_of(self._stream)
        # A line that fills the last column may wrap, and lines that scroll off the screen cannot be redrawn.
        width = max(columns - 1, 1)
        lines = self._lines(width)[: max(rows - 1, 1)]
        # If the terminal got narrower, it has rewrapped the existing lines.
        up = sum(-(-drawn // columns) or 1 for drawn in self._drawn_widths)
        parts = [f"\x1b[{up}A" if up else "", "\r\x1b[J"]
        if before:
            parts.append(printable(before) + "\n")
        parts += [painted(line, width, color=self._color) + "\n" for line in lines]
        self._drawn_widths = [
            min(columns_of("".join(s.text for s in line)), width) for line in lines
        ]
        text = "".join(parts)
        encoding = self._stream.encoding or "utf-8"
        self._stream.write(text.encode(encoding, "replace").decode(encoding))
        self._stream.flush()


def _columns(character: str) -> int:
    if unicodedata.combining(character):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1


def _truncate(text: str, width: int) -> str:
    if columns_of(text) <= width:
        return text
    kept, used = "", 0
    for character in text:
        used += _columns(character)
        if used >= width:
            break
        kept += character
    return f"{kept}…" if width > 0 else ""


def _on(variable: str) -> bool:
    return os.environ.get(variable, "").lower() in _TRUE
