"""String functions."""

import re
from decimal import Decimal
from typing import Any

from nomadpy.hcl.functions.graphemes import graphemes
from nomadpy.hcl.functions.signature import (
    TEXT_LIST,
    Function,
    FunctionError,
    Parameter,
    number,
    text,
    whole,
)
from nomadpy.hcl.values import ListOf
lazy from nomadpy.runtime import regexp

_TOO_LONG = "the result is too long"


def _check_length(length: int, limit: int) -> None:
    if length > limit:
        raise FunctionError(_TOO_LONG)


def _one_to_one(change: Any) -> Any:
    """Map each character individually, as Go does, so that the length is unchanged."""
    return lambda value: "".join(
        changed if len(changed := change(char)) == 1 else _single(char, changed) for char in value
    )


def _single(char: str, changed: str) -> str:
    return changed[0] if char == "İ" else char


def _substr(value: str, offset: Decimal, length: Decimal) -> str:
    chars = graphemes(value)
    start, size = whole(offset, "offset"), whole(length, "length")
    start = max(0, len(chars) + start) if start < 0 else start
    return "".join(chars[start:] if size < 0 else chars[start : start + size])


def _indent(spaces: Decimal, value: str, *, limit: int) -> str:
    width = whole(spaces, "spaces")
    if width < 0:
        raise FunctionError("the number of spaces must not be negative")
    _check_length(len(value) + width * value.count("\n"), limit)
    return value.replace("\n", "\n" + " " * width)


def _join(separator: str, *lists: tuple[str, ...], limit: int) -> str:
    items = [item for sequence in lists for item in sequence]
    if not lists:
        raise FunctionError("at least one list is required")
    if None in items:
        raise FunctionError("cannot join a list that contains a null value")
    _check_length(len(separator) * len(items) + sum(map(len, items)), limit)
    return separator.join(items)


def _split(separator: str, value: str) -> ListOf:
    if not value and separator:
        return ListOf([""])
    return ListOf(value.split(separator) if separator else list(value))


def _replace(value: str, old: str, new: str, *, limit: int) -> str:
    _check_length(len(value) + value.count(old) * len(new), limit)
    return value.replace(old, new)


def _regex_replace(value: str, pattern: str, new: str, *, limit: int) -> str:
    try:
        compiled = regexp.with_groups(pattern)
    except ValueError as cause:
        raise FunctionError("the pattern is not a valid regular expression") from cause
    pieces, length = [], 0
    for piece in regexp.replaced(compiled, value, new):
        length += len(piece)
        _check_length(length, limit)
        pieces.append(piece)
    return "".join(pieces)


def _trim_prefix(value: str, prefix: str) -> str:
    return value.removeprefix(prefix)


_STR = (text("str"),)

FUNCTIONS = [
    Function("chomp", lambda value: value.rstrip("\r\n"), _STR),
    Function("indent", _indent, (number("spaces"), text("str")), bounded=True),
    Function("join", _join, (text("separator"),), Parameter("lists", TEXT_LIST), bounded=True),
    Function("lower", _one_to_one(str.lower), _STR),
    Function("upper", _one_to_one(str.upper), _STR),
    Function("title", lambda value: re.sub(r"\b\w", lambda m: m[0].upper(), value), _STR),
    Function(
        "regex_replace",
        _regex_replace,
        (text("str"), text("pattern"), text("replace")),
        bounded=True,
    ),
    Function("replace", _replace, (text("str"), text("substr"), text("replace")), bounded=True),
    Function("reverse", lambda value: "".join(reversed(graphemes(value))), _STR),
    Function("strrev", lambda value: "".join(reversed(graphemes(value))), _STR),
    Function("split", _split, (text("separator"), text("str"))),
    Function("strlen", lambda value: Decimal(len(graphemes(value))), _STR),
    Function("substr", _substr, (text("str"), number("offset"), number("length"))),
    Function("trim", str.strip, (text("str"), text("cutset"))),
    Function("trimprefix", _trim_prefix, (text("str"), text("prefix"))),
    Function(
        "trimsuffix",
        lambda value, suffix: value.removesuffix(suffix),
        (text("str"), text("suffix")),
    ),
    Function("trimspace", str.strip, _STR),
]
