"""Index into collections and iterate over them."""

from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.values import NUMBER, ConversionError, MapOf, SetOf, convert, kind_of, to_text


def pairs(collection: Any) -> Iterator[tuple[Any, Any]]:
    """Yield a collection's keys and values in HCL order, which is by key. A set's elements are their own keys."""
    if isinstance(collection, dict):
        return iter([(key, collection[key]) for key in sorted(collection)])
    if isinstance(collection, SetOf):
        return iter([(item, item) for item in collection])
    return iter([(Decimal(at), item) for at, item in enumerate(collection)])


def no_index(start: int, end: int) -> DiagnosticError:
    return DiagnosticError(start, end, "Invalid index", "This value does not have any indices.")


def element_at(value: Any, key: Any, step: ast.Step) -> Any:
    """Return the element that one traversal step selects."""
    start, end = step.start, step.end
    if value is None:
        summary = (
            "Attempt to get attribute from null value"
            if step.is_attribute
            else "Attempt to index null value"
        )
        raise DiagnosticError(start, end, summary, "This value is null, so it has no elements.")
    if isinstance(value, dict):
        if key is None or isinstance(key, (tuple, dict)):
            raise DiagnosticError(
                start, end, "Invalid index", "The given key is not valid: string required."
            )
        name = to_text(key)
        if name in value:
            return value[name]
        if isinstance(value, MapOf) or not step.is_attribute:
            raise DiagnosticError(
                start,
                end,
                "Invalid index",
                "The given key does not identify an element in this collection value.",
            )
        raise unsupported_attribute(name, start, end)
    if isinstance(value, tuple) and not isinstance(value, SetOf):
        if step.is_attribute:
            raise DiagnosticError(
                start,
                end,
                "Unsupported attribute",
                "This value is a list. Select one element with an index such as [0], or all elements with [*].",
            )
        try:
            number = convert(key, NUMBER)
        except ConversionError as cause:
            raise DiagnosticError(
                start,
                end,
                "Invalid index",
                f"The given key does not identify an element in this collection value: {cause}.",
            ) from cause
        if number is None or number != number.to_integral_value() or not 0 <= number < len(value):
            reason = (
                ": a negative number is not a valid index for a sequence"
                if number is not None and number < 0
                else ""
            )
            raise DiagnosticError(
                start,
                end,
                "Invalid index",
                f"The given key does not identify an element in this collection value{reason}.",
            )
        return value[int(number)]
    if step.is_attribute:
        raise DiagnosticError(
            start,
            end,
            "Unsupported attribute",
            f"Can't access attributes on a value of type {kind_of(value)}.",
        )
    raise no_index(start, end)


def unsupported_attribute(name: str, start: int, end: int) -> DiagnosticError:
    """Return the error for an attribute that an object does not have."""
    return DiagnosticError(
        start,
        end,
        "Unsupported attribute",
        f'This object does not have an attribute named "{name}".',
    )
