"""Source positions, and errors that point to them."""

from __future__ import annotations

from dataclasses import dataclass

from nomadpy.hcl.suggest import did_you_mean as did_you_mean
from nomadpy.runtime.errors import DefiniteError


@dataclass(frozen=True, slots=True)
class Position:
    """A source position. The line and column are 1-based, and the offset is 0-based."""

    line: int
    column: int
    offset: int


@dataclass(frozen=True, slots=True)
class Span:
    """A source range with an exclusive end."""

    start: Position
    end: Position


@dataclass(frozen=True)
class Source:
    """Source text and its name."""

    name: str
    text: str

    def line(self, number: int) -> str:
        """Return a line without its terminator."""
        lines = self.text.split("\n")
        return lines[number - 1].rstrip("\r") if 0 < number <= len(lines) else ""


class HclError(DefiniteError):
    """A syntax error. The message shows the file, line and column, and the source line with a caret."""

    code = "hcl"
    status = 400

    @classmethod
    def at(cls, source: Source, span: Span, what: str, suggestion: str = "") -> HclError:
        """An error that points at `span`.

        what: what is wrong, and what was expected. suggestion: what to write instead, or "".
        """
        start = span.start
        source_line = source.line(start.line)
        number = str(start.line)
        width = max(1, span.end.column - start.column if span.end.line == start.line else 1)
        # Preserve tabs, so that the caret lines up.
        lead = "".join("\t" if char == "\t" else " " for char in source_line[: start.column - 1])
        text = (
            f"{source.name}:{start.line},{start.column}: {what}\n"
            f"  {number} | {source_line}\n"
            f"  {' ' * len(number)} | {lead}{'^' * width}"
        )
        if suggestion:
            text += f"\n  {suggestion}"
        return cls(text, file=source.name, line=start.line, column=start.column, summary=what)
