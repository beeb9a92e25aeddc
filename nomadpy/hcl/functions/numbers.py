"""Numeric functions."""

import decimal
import math
from decimal import Decimal
from typing import Any

from nomadpy.hcl.functions.signature import Function, FunctionError, Parameter, number, whole
from nomadpy.hcl.values import NUMBERS, to_text

_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"


def _log(value: Decimal, base: Decimal) -> Decimal:
    if value < 0 or base < 0:
        raise FunctionError("the number and the base must not be negative")
    if value == 0:
        return Decimal("-Infinity")
    if base in (0, 1):
        return Decimal(0) if base == 0 else Decimal("Infinity")
    return _float(math.log(value) / math.log(base))


def _pow(value: Decimal, power: Decimal) -> Decimal:
    try:
        return _float(math.pow(value, power))
    except (ValueError, OverflowError) as cause:
        raise FunctionError("the result is not a number or is too large") from cause


def _float(value: float) -> Decimal:
    return NUMBERS.create_decimal(repr(value))


def _parse_int(value: Any, base: Decimal) -> Decimal:
    radix = whole(base, "base")
    if not 2 <= radix <= 62:
        raise FunctionError("base must be a whole number between 2 and 62 inclusive")
    if not isinstance(value, (str, Decimal)):
        raise FunctionError("first argument must be a string")
    text = to_text(value)
    digits = text[1:] if text[:1] in ("-", "+") else text
    if radix <= 36:
        digits = digits.lower()
    allowed = _DIGITS[:radix]
    if not digits or len(digits) > 512 or any(digit not in allowed for digit in digits):
        raise FunctionError(f"the string is not a valid base {radix} integer")
    total = 0
    for digit in digits:
        total = total * radix + allowed.index(digit)
    return NUMBERS.create_decimal(-total if text[0] == "-" else total)


def _extreme(name: str) -> Function:
    choose = max if name == "max" else min

    def run(*values: Decimal) -> Decimal:
        if not values:
            raise FunctionError("must pass at least one number")
        return choose(values)

    return Function(name, run, rest=number("numbers"))


def _rounded(rounding: str) -> Any:
    return lambda value: value.to_integral_value(rounding) if value.is_finite() else value


_NUM = (number("num"),)

FUNCTIONS = [
    Function("abs", abs, _NUM),
    Function("ceil", _rounded(decimal.ROUND_CEILING), _NUM),
    Function("floor", _rounded(decimal.ROUND_FLOOR), _NUM),
    Function("log", _log, (number("num"), number("base"))),
    Function("pow", _pow, (number("num"), number("power"))),
    Function("signum", lambda value: Decimal((value > 0) - (value < 0)), _NUM),
    Function("parseint", _parse_int, (Parameter("number"), number("base"))),
    _extreme("max"),
    _extreme("min"),
]
