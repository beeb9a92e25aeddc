"""Convert expression values to the API's JSON according to each field's type."""

import math
import re
from decimal import Decimal
from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.durations import parse_duration
from nomadpy.hcl.evaluate import Evaluator
from nomadpy.hcl.values import BOOL, NUMBER, STRING, ConversionError, convert, kind_of
from nomadpy.hcl.values import plain as plain_value

_TYPES = {"string": STRING, "bool": BOOL}
_BOUNDS = {
    "int8": (-(1 << 7), (1 << 7) - 1),
    "uint8": (0, (1 << 8) - 1),
    "uint16": (0, (1 << 16) - 1),
    "uint32": (0, (1 << 32) - 1),
    "uint64": (0, (1 << 64) - 1),
}
_INT = (-(1 << 63), (1 << 63) - 1)
_UNITS = {"cpu": "MHz"} | dict.fromkeys(
    ("memory", "memory_max", "disk", "size", "max_file_size", "secrets"), "MiB"
)
_FACTORS = {
    "MHz": {"mhz": 1, "ghz": 1000},
    "MiB": dict.fromkeys(("m", "mb", "mi", "mib"), 1)
    | dict.fromkeys(("g", "gb", "gi", "gib"), 1024),
}


def unsuitable(node: ast.Node, what: str) -> DiagnosticError:
    """Return the error for a value that is invalid for its field."""
    start, end = first_part(node)
    return DiagnosticError(start, end, "Unsuitable value type", f"Unsuitable value: {what}")


def first_part(node: ast.Node) -> tuple[int, int]:
    """Return the location of an expression's first part. For a string, this excludes the quotes."""
    if isinstance(node, ast.Literal) and isinstance(node.value, str) and node.end - node.start > 2:
        return node.start + 1, node.end - 1
    if isinstance(node, ast.Template) and node.parts:
        return first_part(node.parts[0])
    return node.start, node.head


def scalar(kind: str, value: Any, node: ast.Node) -> Any:
    """Convert to a string, bool, integer or float. Raises DiagnosticError."""
    if value is None:
        return _null(kind)
    try:
        if kind in _TYPES:
            return convert(value, _TYPES[kind])
        number = convert(value, NUMBER)
    except ConversionError as cause:
        detail = (
            f"{kind} required, but have {kind_of(value)}"
            if isinstance(value, (tuple, dict))
            else str(cause)
        )
        raise unsuitable(node, detail) from cause
    if kind == "float":
        if not _INT[0] <= number <= _INT[1]:
            raise unsuitable(node, "value is out of range")
        return float(number)
    if number != number.to_integral_value():
        raise unsuitable(node, "value must be a whole number")
    minimum, maximum = _BOUNDS.get(kind, _INT)
    if not minimum <= number <= maximum:
        raise unsuitable(
            node, f"value must be a whole number, between {minimum} and {maximum} inclusive"
        )
    return int(number)


def reject_unit(name: str, value: str, node: ast.Node) -> None:
    """Raise DiagnosticError if an attribute with a fixed unit has a value such as "512MB"."""
    unit = _UNITS.get(name)
    if unit and (amount := re.fullmatch(r"(\d{1,9}(?:\.\d{1,9})?) ?([a-z]{1,5})", value.lower())):
        factor = _FACTORS[unit].get(amount[2])
        # Echo only literals from the file, because other values may be secret.
        if factor and isinstance(node, ast.Literal):
            fix = f"Write {name} = {math.ceil(Decimal(amount[1]) * factor)}"
        else:
            fix = f"For example, {name} = 500"
        raise unsuitable(node, f"a number is required, in {unit} and without a unit. {fix}")


def _null(kind: str) -> Any:
    """Return the value that replaces null in a list or map."""
    return "" if kind == "string" else False if kind == "bool" else 0


def duration(value: Any, node: ast.Node) -> int:
    """Convert a number or a string such as "30s" to nanoseconds. Raises DiagnosticError."""
    if isinstance(value, Decimal):
        return int(scalar("int", value, node))
    if isinstance(value, str):
        try:
            return parse_duration(value)
        except ValueError as cause:
            start, end = first_part(node)
            # Echo only literals from the file, because other values may be secret.
            detail = cause if isinstance(node, ast.Literal) else 'expected a string such as "30s"'
            raise DiagnosticError(
                start, end, "Unsuitable value type", f"Unsuitable duration value: {detail}"
            ) from cause
    raise unsuitable(node, f"expected a string but found {kind_of(value)}")


def text_map(value: Any, node: ast.Node) -> dict[str, str] | None:
    """Convert to a map of strings, or None for null. Raises DiagnosticError."""
    if value is None:
        return None
    if not isinstance(value, dict):
        raise unsuitable(node, f"map of string required, but have {kind_of(value)}")
    return {key: scalar("string", value[key], node) for key in sorted(value)}


def map_attribute(attribute: ast.Attribute, evaluator: Evaluator) -> dict[str, str] | None:
    """Evaluate an attribute as a map of strings."""
    return text_map(evaluator.value(attribute.value), attribute.value)


def free_value(node: ast.Node, evaluator: Evaluator) -> Any:
    """Evaluate a value that has no schema."""
    value = evaluator.value(node)
    try:
        return plain_value(value)
    except (ValueError, OverflowError) as cause:
        raise unsuitable(node, str(cause)) from cause
