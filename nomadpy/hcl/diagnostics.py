"""Diagnostics for strict HCL: errors, their source positions, and their formatting."""

from bisect import bisect_right
from collections.abc import Iterable
from functools import cached_property
from typing import NamedTuple, Protocol

from nomadpy.runtime.errors import DefiniteError

MAX_SHOWN = 50
"""The maximum number of errors in one message."""
MAX_WIDTH = 200
"""The maximum number of characters shown from a source line. Longer lines are cropped around the error."""


class Diagnostic(NamedTuple):
    """One error. `start` and `end` are source offsets, or -1 if the error has no position."""

    start: int
    end: int
    summary: str
    detail: str


class NamedText:
    """A named source text that converts offsets to lines and columns. Compared by identity."""

    def __init__(self, name: str, text: str) -> None:
        self.name = name
        self.text = text

    @cached_property
    def _line_starts(self) -> list[int]:
        starts = [0]
        at = self.text.find("\n")
        while at >= 0:
            starts.append(at + 1)
            at = self.text.find("\n", at + 1)
        return starts

    def place(self, offset: int) -> tuple[int, int]:
        """Return the 1-based line and column of an offset."""
        line = bisect_right(self._line_starts, offset)
        return line, offset - self._line_starts[line - 1] + 1

    def line(self, number: int) -> str:
        """Return a line without its line ending."""
        start = self._line_starts[number - 1]
        end = self.text.find("\n", start)
        return self.text[start : end if end >= 0 else len(self.text)].rstrip("\r")

    def brief(self, problem: Diagnostic) -> str:
        """Format an error on one line, as Nomad's API does: `input.hcl:4,7-12: Summary; Detail`."""
        message = f"{problem.summary}; {problem.detail}"
        if problem.start < 0:
            return f"<nil>: {message}"
        line, column = self.place(problem.start)
        end_line, end_column = self.place(problem.end)
        until = str(end_column) if end_line == line else f"{end_line},{end_column}"
        return f"{self.name}:{line},{column}-{until}: {message}"

    def shown(self, problem: Diagnostic) -> str:
        """Format an error with its source line and a caret under the position."""
        message = f"{problem.summary}: {problem.detail}" if problem.detail else problem.summary
        if problem.start < 0:
            return f"{self.name}: {message}"
        line, column = self.place(problem.start)
        end_line, end_column = self.place(problem.end)
        text = self.line(line)
        first = 0 if len(text) <= MAX_WIDTH else max(0, column - 1 - MAX_WIDTH // 2)
        text = text[first : first + MAX_WIDTH]
        at = column - 1 - first
        last = end_column - 1 - first if end_line == line else len(text)
        number = str(line)
        # Keep tabs in the caret line so that the caret stays aligned.
        lead = "".join("\t" if char == "\t" else " " for char in text[:at])
        return (
            f"{self.name}:{line},{column}: {message}\n"
            f"  {number} | {text}\n"
            f"  {' ' * len(number)} | {lead}{'^' * max(1, min(last, MAX_WIDTH) - at)}"
        )


class HclError(DefiniteError):
    """The source has syntax or schema errors. The message shows each error with its source line."""

    code = "hcl"
    status = 400

    def __init__(self, found: Iterable[tuple[NamedText, Diagnostic]]) -> None:
        distinct = list(dict.fromkeys(found))
        messages = [text.shown(problem) for text, problem in distinct[:MAX_SHOWN]]
        if len(distinct) > MAX_SHOWN:
            messages.append(f"{len(distinct) - MAX_SHOWN} more errors are not shown.")
        super().__init__("\n".join(messages))
        self.problems = distinct

    def brief(self) -> str:
        """Return one line per error, as Nomad's API does."""
        return "\n".join(text.brief(problem) for text, problem in self.problems[:MAX_SHOWN])


class Located(Protocol):
    """A token or syntax node, with its source offsets."""

    @property
    def start(self) -> int: ...
    @property
    def end(self) -> int: ...


class DiagnosticError(Exception):
    """Carries one error up to the code that collects them."""

    def __init__(self, start: int, end: int, summary: str, detail: str) -> None:
        super().__init__(summary)
        self.problem = Diagnostic(start, end, summary, detail)

    @classmethod
    def at(cls, node: Located, summary: str, detail: str) -> DiagnosticError:
        """Return an error that points at all of `node`."""
        return cls(node.start, node.end, summary, detail)
