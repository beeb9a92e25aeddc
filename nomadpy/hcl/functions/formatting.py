"""`format` and `formatlist`, which use Go's format verbs."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any

from nomadpy.hcl.functions.graphemes import graphemes
from nomadpy.hcl.functions.json_text import json_text
from nomadpy.hcl.functions.signature import (
    ArgumentError,
    Function,
    FunctionError,
    Parameter,
    text,
)
from nomadpy.hcl.values import (
    BOOL,
    NUMBER,
    NUMBERS,
    STRING,
    ConversionError,
    ListOf,
    convert,
    to_text,
)

_VERB = re.compile(r"%([-+ #0]*)(\*|\d+)?(?:\.(\d+)?)?(?:\[(\d+)\])?(.?)", re.DOTALL)
_MAX_WIDTH = 1000


def _format(pattern: str, *values: Any, limit: int) -> str:
    out: list[str] = []
    at = following = used = made = 0
    for found in _VERB.finditer(pattern):
        out.append(pattern[at : found.start()])
        at = found.end()
        flags, width, precision, index, verb = found.groups()
        if verb == "%":
            out.append("%")
            continue
        if verb == "":
            raise FunctionError(f"unterminated verb at {found.start()}")
        position = int(index) - 1 if index else following
        following = position + 1
        used = max(used, following)
        if not 0 <= position < len(values):
            raise FunctionError(
                f'not enough arguments for "{found.group()}" at {found.start()}: '
                f"need index {position + 1} but have {len(values)} total"
            )
        size = int(width) if width and width != "*" else 0
        if max(size, int(precision or 0)) > _MAX_WIDTH:
            raise FunctionError(f"the width must not exceed {_MAX_WIDTH}")
        digits = int(precision) if precision else (0 if "." in found.group() else None)
        shown = _verb(verb, values[position], flags, digits, found)
        out.append(_padded(shown, flags, size, numeric=verb not in "sqvt"))
        made += len(out[-1]) + len(out[-2])
        if made > limit:
            raise FunctionError("the result is too long")
    if used < len(values):
        raise ArgumentError(
            f'Invalid value for "args" parameter: too many arguments; only {used} used by format string.',
            used + 1,
        )
    return "".join(out) + pattern[at:]


def _verb(verb: str, value: Any, flags: str, digits: int | None, found: re.Match[str]) -> str:
    if verb == "v":
        if "#" not in flags and isinstance(value, Decimal):
            return _shortest(value)
        if "#" not in flags and isinstance(value, (str, bool)):
            return to_text(value)
        return json_text(value)
    if value is None:
        raise FunctionError(
            f'unsupported value for "{found.group()}" at {found.start()}: null value cannot be formatted'
        )
    kind = STRING if verb in "sq" else BOOL if verb == "t" else NUMBER
    try:
        value = convert(value, kind)
    except ConversionError as cause:
        raise FunctionError(
            f'unsupported value for "{found.group()}" at {found.start()}: {cause}'
        ) from cause
    if verb in "sq":
        if digits is not None:
            value = "".join(graphemes(value)[:digits])
        return json_text(value, escape_html=False) if verb == "q" else str(value)
    if verb == "t":
        return to_text(value)
    sign = "+" if "+" in flags else " " if " " in flags else ""
    if verb in "dboxX":
        if not value.is_finite() or value != value.to_integral_value():
            raise FunctionError(
                f'unsupported value for "{found.group()}" at {found.start()}: an integer is required'
            )
        prefix = f"0{verb}" if "#" in flags and verb in "bxX" else ""
        # Through Decimal for base 10, where Python limits the digits of an int.
        shown = to_text(value.copy_abs()) if verb == "d" else format(abs(int(value)), verb)
        return ("-" if value < 0 else sign) + prefix + shown.zfill(digits or 0)
    if verb in "eEfFgG":
        return sign_of(value, sign) + _real(verb, value, digits)
    raise FunctionError(f'unsupported format verb "{verb}" at {found.start()}')


def sign_of(value: Decimal, sign: str) -> str:
    """The mark that a flag puts before a positive number."""
    return sign if value >= 0 else ""


def _real(verb: str, value: Decimal, digits: int | None) -> str:
    if verb in "fF":
        return format(value, f".{6 if digits is None else digits}f")
    number = float(value)
    if verb in "eE":
        return format(number, f".{6 if digits is None else digits}{verb}")
    if digits is not None:
        return format(number, f".{digits}{verb}")
    return _shortest(value) if verb == "g" else _shortest(value).upper()


def _shortest(value: Decimal) -> str:
    """Go's %g of a big number: all its digits, with an exponent below 1e-4 and from 1e6 on."""
    if not value.is_finite() or value == 0 or -4 <= value.adjusted() < 6:
        return to_text(value)
    return f"{to_text(value.scaleb(-value.adjusted(), NUMBERS))}e{value.adjusted():+03d}"


def _padded(shown: str, flags: str, width: int, *, numeric: bool) -> str:
    missing = width - len(graphemes(shown))
    if missing <= 0:
        return shown
    if "-" in flags:
        return shown + " " * missing
    if "0" in flags and numeric:
        signed = shown[:1] in ("-", "+", " ")
        return shown[:signed] + "0" * missing + shown[signed:]
    return ("0" if "0" in flags else " ") * missing + shown


def _format_list(pattern: str, *values: Any, limit: int) -> ListOf:
    length, first = -1, 0
    for position, value in enumerate(values, 1):
        if not isinstance(value, tuple):
            continue
        if length >= 0 and len(value) != length:
            raise ArgumentError(
                f'Invalid value for "args" parameter: argument {position} has length {len(value)}, '
                f"which is inconsistent with argument {first} of length {length}.",
                position,
            )
        if length < 0:
            length, first = len(value), position
    out: list[str] = []
    for at in range(length if length >= 0 else 1):
        given = [value[at] if isinstance(value, tuple) else value for value in values]
        out.append(_format(pattern, *given, limit=limit))
        limit -= len(out[-1])
    return ListOf(out)


_ARGS = Parameter("args", nullable=True)

FUNCTIONS = [
    Function("format", _format, (text("format"),), _ARGS, bounded=True),
    Function("formatlist", _format_list, (text("format"),), _ARGS, bounded=True),
]
