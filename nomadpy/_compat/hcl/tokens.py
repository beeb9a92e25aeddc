"""HCL token types."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from nomadpy._compat.hcl.source import Span


class Kind(StrEnum):
    """A token's type. PUNCTUATION covers operators, brackets and separators."""

    IDENTIFIER = "a name"
    NUMBER = "a number"
    STRING = "text"
    PUNCTUATION = "punctuation"
    NEWLINE = "the end of the line"
    END = "the end of the file"


@dataclass(frozen=True, slots=True)
class Text:
    """A literal part of a string, with escapes resolved."""

    value: str


@dataclass(frozen=True, slots=True)
class Interpolation:
    """A verbatim `${...}` or `%{...}` in a string. `source` includes the delimiters."""

    source: str
    span: Span


@dataclass(frozen=True, slots=True)
class Token:
    """A token. text: its source. parts: set only for a STRING."""

    kind: Kind
    text: str
    span: Span
    parts: tuple[Text | Interpolation, ...] = ()

    def describe(self) -> str:
        """Describe the token for an error message."""
        if self.kind in (Kind.NEWLINE, Kind.END):
            return str(self.kind.value)
        return f'"{self.text}"' if self.kind is not Kind.STRING else "text in quotes"
