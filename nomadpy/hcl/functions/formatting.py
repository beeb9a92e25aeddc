"""`format` and `formatlist`, which use Go's format verbs."""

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
    at = following = used = length = 0
    for match in _VERB.finditer(pattern):
        out.append(pattern[at : match.start()])
        at = match.end()
        flags, width, precision, index, verb = match.groups()
        if verb == "%":
            out.append("%")
            continue
        if verb == "":
            raise FunctionError(f"unterminated verb at {match.start()}")
        position = int(index) - 1 if index else following
        following = position + 1
        used = max(used, following)
        if not 0 <= position < len(values):
            raise FunctionError(
                f'not enough arguments for "{match.group()}" at {match.start()}: '
                f"need index {position + 1} but have {len(values)} total"
            )
        size = int(width) if width and width != "*" else 0
        if max(size, int(precision or 0)) > _MAX_WIDTH:
            raise FunctionError(f"the width must not exceed {_MAX_WIDTH}")
        digits = int(precision) if precision else (0 if "." in match.group() else None)
        formatted = _verb(verb, values[position], flags, digits, match)
        out.append(_padded(formatted, flags, size, numeric=verb not in "sqvt"))
        length += len(out[-1]) + len(out[-2])
        if length > limit:
            raise FunctionError("the result is too long")
    if used < len(values):
        raise ArgumentError(
            f'Invalid value for "args" parameter: too many arguments; only {used} used by format string.',
            used + 1,
        )
    return "".join(out) + pattern[at:]


def _verb(verb: str, value: Any, flags: str, digits: int | None, match: re.Match[str]) -> str:
    if verb == "v":
        if "#" not in flags and isinstance(value, Decimal):
            return _shortest(value)
        if "#" not in flags and isinstance(value, (str, bool)):
            return to_text(value)
        return json_text(value)
    if value is None:
        raise FunctionError(
            f'unsupported value for "{match.group()}" at {match.start()}: null value cannot be formatted'
        )
    kind = STRING if verb in "sq" else BOOL if verb == "t" else NUMBER
    try:
        value = convert(value, kind)
    except ConversionError as cause:
        raise FunctionError(
            f'unsupported value for "{match.group()}" at {match.start()}: {cause}'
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
                f'unsupported value for "{match.group()}" at {match.start()}: an integer is required'
            )
        prefix = f"0{verb}" if "#" in flags and verb in "bxX" else ""
        # Use Decimal for base 10, where Python limits the digits of an int.
        formatted = to_text(value.copy_abs()) if verb == "d" else format(abs(int(value)), verb)
        return ("-" if value < 0 else sign) + prefix + formatted.zfill(digits or 0)
    if verb in "eEfFgG":
        return sign_of(value, sign) + _real(verb, value, digits)
    raise FunctionError(f'unsupported format verb "{verb}" at {match.start()}')


def sign_of(value: Decimal, sign: str) -> str:
    """Return the sign that a flag puts before a positive number."""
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
    """Format a big number like Go's %g: all digits, with an exponent if it is below 1e-4 or at least 1e6."""
    if not value.is_finite() or value == 0 or -4 <= value.adjusted() < 6:
        return to_text(value)
    return f"{to_text(value.scaleb(-value.adjusted(), NUMBERS))}e{value.adjusted():+03d}"


def _padded(formatted: str, flags: str, width: int, *, numeric: bool) -> str:
    missing = width - len(graphemes(formatted))
    if missing <= 0:
        return formatted
    if "-" in flags:
        return formatted + " " * missing
    if "0" in flags and numeric:
        signed = formatted[:1] in ("-", "+", " ")
        return formatted[:signed] + "0" * missing + formatted[signed:]
    return ("0" if "0" in flags else " ") * missing + formatted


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
        arguments = [value[at] if isinstance(value, tuple) else value for value in values]
        out.append(_format(pattern, *arguments, limit=limit))
        limit -= len(out[-1])
    return ListOf(out)


_ARGS = Parameter("args", nullable=True)

FUNCTIONS = [
    Function("format", _format, (text("format"),), _ARGS, bounded=True),
    Function("formatlist", _format_list, (text("format"),), _ARGS, bounded=True),
]
