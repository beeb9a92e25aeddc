"""Arithmetic, comparison, and logical operators for operands that have already been type-checked."""

import decimal
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from nomadpy.hcl.values import NUMBERS


def _divide(left: Decimal, right: Decimal) -> Decimal:
    if right == 0:
        if left == 0:
            raise decimal.InvalidOperation
        return Decimal("Infinity") if left > 0 else Decimal("-Infinity")
    return NUMBERS.divide(left, right)


def _remainder(left: Decimal, right: Decimal) -> Decimal:
    """Return the remainder. As in Nomad, modulo zero returns the dividend."""
    if right == 0:
        return left
    quotient = NUMBERS.divide(left, right).to_integral_value(decimal.ROUND_DOWN)
    return NUMBERS.subtract(left, NUMBERS.multiply(right, quotient))


OPERATORS: dict[str, Callable[[Any, Any], Any]] = {
    "&&": lambda a, b: a and b,
    "||": lambda a, b: a or b,
    "+": NUMBERS.add,
    "-": NUMBERS.subtract,
    "*": NUMBERS.multiply,
    "/": _divide,
    "%": _remainder,
    "<": lambda a, b: a < b,
    "<=": lambda a, b: a <= b,
    ">": lambda a, b: a > b,
    ">=": lambda a, b: a >= b,
}
