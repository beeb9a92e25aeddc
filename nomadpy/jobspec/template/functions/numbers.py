"""Template functions for parsing numbers and doing arithmetic. Integers are 64-bit, as in Go."""

import math
import re
from collections.abc import Callable
from typing import Any

from nomadpy.jobspec.template.inputs import TemplateError

Number = int | float

_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")
_HEXADECIMAL = re.compile(r"[+-]?0x[0-9a-f.]+p[+-]?[0-9]+", re.IGNORECASE)
_INTEGER = re.compile(r"[+-]?[0-9]+")


def parse_bool(text: str) -> bool:
    if text in ("", *_FALSE):
        return False
    if text not in _TRUE:
        raise TemplateError(f"parseBool: expected true or false, not {text!r}")
    return True


def parse_float(text: str) -> float:
    if not text:
        return 0.0
    try:
        value = float.fromhex(text) if _HEXADECIMAL.fullmatch(text) else float(text)
    except (ValueError, OverflowError) as cause:
        raise TemplateError(f"parseFloat: invalid syntax in {text!r}") from cause
    if math.isinf(value) and "inf" not in text.lower():
        raise TemplateError(f"parseFloat: {text!r} is out of range")
    return value


def parse_int(text: str) -> int:
    return _integer("parseInt", text, -(1 << 63), (1 << 63) - 1)


def parse_uint(text: str) -> int:
    return _integer("parseUint", text, 0, (1 << 64) - 1)


def add(second: Any, first: Any) -> Number:
    return _computed("add", first, second, lambda a, b: a + b)


def subtract(second: Any, first: Any) -> Number:
    return _computed("subtract", first, second, lambda a, b: a - b)


def multiply(second: Any, first: Any) -> Number:
    return _computed("multiply", first, second, lambda a, b: a * b)


def divide(second: Any, first: Any) -> Number:
    return _computed("divide", first, second, _quotient)


def modulo(second: Any, first: Any) -> Number:
    if isinstance(first, float) or isinstance(second, float):
        raise TemplateError("modulo: expected integers")
    return _computed("modulo", first, second, lambda a, b: a - b * _quotient(a, b))


def minimum(second: Any, first: Any) -> Number:
    return _computed("minimum", first, second, min)


def maximum(second: Any, first: Any) -> Number:
    return _computed("maximum", first, second, max)


def _quotient(first: Number, second: Number) -> Number:
    if isinstance(first, int) and isinstance(second, int):
        if second == 0:
            raise TemplateError("integer divide by zero")
        # Truncate toward zero, unlike Python's floor division.
        quotient = abs(first) // abs(second)
        return quotient if (first < 0) == (second < 0) else -quotient
    if second == 0:
        return float("nan") if first == 0 else float("inf") if first > 0 else float("-inf")
    return first / second


def _computed(
    name: str, first: Any, second: Any, work: Callable[[Number, Number], Number]
) -> Number:
    for value in (first, second):
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise TemplateError(
                f"{name}: expected numbers; convert a string with parseInt or parseFloat"
            )
    result = work(first, second)
    if isinstance(result, int):
        return (result + (1 << 63)) % (1 << 64) - (1 << 63)
    return result


def _integer(name: str, text: str, minimum: int, maximum: int) -> int:
    if not text:
        return 0
    # Python would be slow to parse a million digits.
    if not _INTEGER.fullmatch(text) or len(text) > 30:
        raise TemplateError(f"{name}: invalid syntax in {text!r}")
    value = int(text)
    if not minimum <= value <= maximum:
        raise TemplateError(f"{name}: value out of range")
    return value


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "parseBool": parse_bool,
    "parseFloat": parse_float,
    "parseInt": parse_int,
    "parseUint": parse_uint,
    "add": add,
    "subtract": subtract,
    "multiply": multiply,
    "divide": divide,
    "modulo": modulo,
    "minimum": minimum,
    "maximum": maximum,
}
