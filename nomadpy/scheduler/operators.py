"""The constraint operators: compare a node's value with the job's value.

`distinct_hosts` and `distinct_property` depend on other allocations and are in placement/distinct.py.
"""

from __future__ import annotations

from nomadpy.models.nodes.device_attributes import Quantity, quantity
from nomadpy.runtime.regexp import compile_pattern
from nomadpy.scheduler.versions import satisfies

DISTINCT_HOSTS = "distinct_hosts"
DISTINCT_PROPERTY = "distinct_property"

_EQUAL = frozenset({"=", "==", "is"})
_UNEQUAL = frozenset({"!=", "not"})
_ORDERED = frozenset({"<", "<=", ">", ">="})


def holds(operator: str, left: str | None, right: str | None) -> bool:
    """Whether `left operator right`; None is an absent value (an interpolation that found nothing).

    Unknown operators never hold, so that a job of a newer version is not placed wrongly.
    """
    if operator in _EQUAL:
        return left is not None and right is not None and left == right
    if operator in _UNEQUAL:
        # An absent value differs from any present one.
        return left != right
    if operator == "is_set":
        return left is not None
    if operator == "is_not_set":
        return left is None
    if left is None or right is None:
        return False
    if operator in _ORDERED:
        return _ordered(operator, left, right)
    if operator == "version":
        return satisfies(left, right)
    if operator == "semver":
        return satisfies(left, right, strict=True)
    if operator == "regexp":
        return _matches(right, left)
    if operator in ("set_contains", "set_contains_all"):
        return _members(right) <= _members(left)
    if operator == "set_contains_any":
        return not _members(right).isdisjoint(_members(left))
    return False


def amounts_hold(operator: str, left: str | None, right: str | None) -> bool:
    """As `holds`, but what are quantities (`11 GiB`, `16000 MB`) is compared by amount.

    Amounts of different kinds are never one above the other.
    """
    if left is not None and right is not None:
        one, other = quantity(left), quantity(right)
        if one is not None and other is not None:
            if operator in _EQUAL:
                return one == other
            if operator in _UNEQUAL:
                return one != other
            if operator in _ORDERED:
                return one.measure == other.measure and _amounts_ordered(operator, one, other)
    return holds(operator, left, right)


def _ordered(operator: str, left: str, right: str) -> bool:
    """Compare as integers when both are, else as floats when both are, else as text."""
    one: int | float | str
    other: int | float | str
    try:
        one, other = int(left), int(right)
    except ValueError:
        try:
            one, other = float(left), float(right)
        except ValueError:
            one, other = left, right
    if operator == "<":
        return one < other  # type: ignore[operator]
    if operator == "<=":
        return one <= other  # type: ignore[operator]
    if operator == ">":
        return one > other  # type: ignore[operator]
    return one >= other  # type: ignore[operator]


def _members(text: str) -> frozenset[str]:
    return frozenset(part.strip() for part in text.split(","))


def _matches(pattern: str, text: str) -> bool:
    """A pattern that does not compile matches nothing. Only jobs of releases that accepted more have one."""
    try:
        return compile_pattern(pattern).search(text)
    except ValueError:
        return False


def _amounts_ordered(operator: str, one: Quantity, other: Quantity) -> bool:
    if operator == "<":
        return one.amount < other.amount
    if operator == "<=":
        return one.amount <= other.amount
    if operator == ">":
        return one.amount > other.amount
    return one.amount >= other.amount
