"""Decode and encode YAML."""

import re
from typing import Any

lazy import yaml

from nomadpy.hcl.functions.json_text import json_text
from nomadpy.hcl.functions.signature import Function, FunctionError, Parameter, text
from nomadpy.hcl.values import NUMBERS

_NULL = ("", "~", "null", "Null", "NULL")
_FLAGS = {
    word: value
    for value, words in ((True, "true yes on"), (False, "false no off"))
    for lower in words.split()
    for word in (lower, lower.title(), lower.upper())
}
_NUMBER = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_DATE = re.compile(r"\d{4}-\d\d-\d\d")
_TEXT = "tag:yaml.org,2002:str"


def _decode(source: str, *, limit: int) -> Any:
    try:
        node = yaml.compose(source, Loader=yaml.SafeLoader)
    except yaml.YAMLError as cause:
        mark = getattr(cause, "problem_mark", None)
        where = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise FunctionError(f"the string is not valid YAML{where}") from cause
    except RecursionError as cause:
        raise FunctionError("the input is nested too deeply") from cause
    return None if node is None else _Reader(limit // 64).value(node, 100)


class _Reader:
    """Converts YAML nodes to values. Nodes are counted because aliases can repeat a subtree."""

    def __init__(self, limit: int) -> None:
        self._remaining = limit

    def value(self, node: Any, depth: int) -> Any:
        self._remaining -= 1
        if self._remaining < 0 or depth < 0:
            raise FunctionError("the input is too large or nested too deeply")
        if node.id == "scalar":
            return _scalar(node)
        if node.id == "sequence":
            return tuple(self.value(item, depth - 1) for item in node.value)
        out: dict[str, Any] = {}
        for key, item in node.value:
            if key.id != "scalar":
                raise FunctionError("keys must be strings")
            inner = self.value(item, depth - 1)
            if key.value == "<<" and isinstance(inner, dict):
                out = {**inner, **out}
            else:
                out[key.value] = inner
        return out


def _scalar(node: Any) -> Any:
    word = str(node.value)
    if node.style or (node.tag == _TEXT and _is_marked(node, word)):
        return word
    if word in _NULL:
        return None
    if word in _FLAGS:
        return _FLAGS[word]
    if len(word) < 400 and _NUMBER.fullmatch(word):
        return NUMBERS.create_decimal(word)
    return f"{word}T00:00:00Z" if _DATE.fullmatch(word) else word


def _is_marked(node: Any, word: str) -> bool:
    """Whether an explicit `!!str` tag overrides the value's implicit type."""
    return bool(node.end_mark.index - node.start_mark.index > len(word))


def _encode(value: Any) -> str:
    rendered = _render(value, 0)
    # A document that is one unquoted scalar gets an end marker.
    return rendered.removeprefix("\n") + (
        "\n" if isinstance(value, str | tuple | dict) else "\n...\n"
    )


def _render(value: Any, indent: int) -> str:
    """The text after a key or dash; blocks begin with a line break."""
    pad = "  " * indent
    if isinstance(value, str) and "\n" in value.rstrip("\n") and not value.startswith((" ", "\n")):
        mark = "|" if value.endswith("\n") else "|-"
        inner = "  " * max(1, indent)
        lines = value.removesuffix("\n").split("\n")
        return mark + "".join(f"\n{inner}{line}" if line else "\n" for line in lines)
    if isinstance(value, dict) and value:
        return "".join(
            f"\n{pad}{json_text(key, escape_html=False)}:{_spaced(_render(value[key], _child_indent(value[key], indent)))}"
            for key in sorted(value)
        )
    if isinstance(value, tuple) and value:
        return "".join(f"\n{pad}- {_render(item, indent + 1).lstrip()}" for item in value)
    return json_text(value, escape_html=False)


def _child_indent(value: Any, indent: int) -> int:
    return indent if isinstance(value, tuple) else indent + 1


def _spaced(rendered: str) -> str:
    return rendered if rendered.startswith("\n") else f" {rendered}"


FUNCTIONS = [
    Function("yamldecode", _decode, (text("src"),), bounded=True),
    Function("yamlencode", _encode, (Parameter("value", nullable=True),)),
]
