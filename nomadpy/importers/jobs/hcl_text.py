"""Write blocks as HCL in `nomadpy fmt` style, escaping strings so that they round-trip."""

import re
from collections.abc import Iterator
from typing import Any

from nomadpy.hcl.durations import MILLISECOND, format_duration
from nomadpy.hcl.format import format_text
from nomadpy.importers.model import MARK
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.printable import printable

_WIDTH = 90
_PATH = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*", re.ASCII)
_BARE_KEY = re.compile(r"(?!(for|null|true|false)$)[A-Za-z_][\w-]*", re.ASCII)
_ESCAPES = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t"}


class Verbatim(str):
    """A string in which clients do not interpolate `${...}`, such as a template.

    All other strings are also escaped against runtime interpolation.
    """

    __slots__ = ()


class Block:
    """An HCL block. Attributes that are None or empty are omitted; 0 and false are written."""

    def __init__(self, kind: str, label: str = "", /, **attributes: Any) -> None:
        self._head = f"{kind} {_quoted(Verbatim(label))}" if label else kind
        self.attributes = attributes
        self.blocks: list[Block] = []

    def add(self, kind: str, label: str = "", /, **attributes: Any) -> Block:
        """Append a block within this one, and return it."""
        self.blocks.append(Block(kind, label, **attributes))
        return self.blocks[-1]

    def text(self, *, is_formatted: bool = True) -> str:
        """Render the block as a file. A block without a kind renders only its body."""
        text = (self._render_block() if self._head else self._body()) + "\n"
        return format_text(text) if is_formatted else text

    def _render_block(self) -> str:
        body = self._body()
        return f"{self._head} {{\n{body}\n}}" if body else f"{self._head} {{}}"

    def _body(self) -> str:
        present = {k: v for k, v in self.attributes.items() if v not in (None, "", [], {})}
        lines = "\n".join(f"{_key(key)} = {_value(value)}" for key, value in present.items())
        return "\n\n".join(filter(None, [lines, *(block._render_block() for block in self.blocks)]))


def duration(seconds: float) -> str:
    """Format a duration for a job file, such as 5m or 1m30s."""
    return re.sub(r"(?<=[hm])(0m)?0s$", "", format_duration(round(seconds * 1000) * MILLISECOND))


def _value(value: Any) -> str:
    if isinstance(value, Verbatim) and _fits_heredoc(value):
        return f"<<EOT\n{_without_sequences(value)}EOT"
    if isinstance(value, str):
        return _quoted(value)
    if isinstance(value, list):
        items = [_value(item) for item in value]
        line = ", ".join(items)
        return f"[{line}]" if len(line) <= _WIDTH else "[\n" + ",\n".join(items) + ",\n]"
    if isinstance(value, dict):
        return "{\n" + "".join(f"{_key(k)} = {_value(v)}\n" for k, v in value.items()) + "}"
    return str(value).lower()


def _key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else _quoted(Verbatim(name))


def _fits_heredoc(text: str) -> bool:
    return text.endswith("\n") and "EOT" not in text and text.replace("\n", "").isprintable()


def _without_sequences(text: str) -> str:
    return text.replace("${", "$${").replace("%{", "%%{")


def _quoted(text: str) -> str:
    return f'"{"".join(_pieces(text))}"'


def _pieces(text: str) -> Iterator[str]:
    if isinstance(text, Verbatim):
        yield _escaped(text)
        return
    parts = text.split(MARK)
    for at, part in enumerate(parts):
        if at % 2 == 0:
            yield _escaped(part.replace("${", "$${"))
        elif parts[at - 1].endswith("$"):
            raise InvalidRequestError(
                f"a job cannot contain a $ immediately before the value of {part}"
            )
        else:
            yield f"${{{part}}}" if _PATH.fullmatch(part) else _escaped(f"${{{part}}}")


def _escaped(text: str) -> str:
    return "".join(map(_character, _without_sequences(text)))


def _character(char: str) -> str:
    if char in _ESCAPES:
        return _ESCAPES[char]
    return char if char.isprintable() and printable(char) == char else f"\\U{ord(char):08x}"
