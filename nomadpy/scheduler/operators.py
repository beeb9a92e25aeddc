"""The constraint operators: compare a node's value with the job's value.

Those that depend on other allocations are in placement/distinct.py and placement/neighbors.py.
"""

from functools import lru_cache

from nomadpy.models.nodes.device_attributes import Quantity, quantity
from nomadpy.models.scheduling import neighbors
from nomadpy.runtime.regexp import compile_pattern
from nomadpy.scheduler.versions import satisfies

DISTINCT_HOSTS = "distinct_hosts"
DISTINCT_PROPERTY = "distinct_property"
ALLOCATION_OPERATORS = frozenset((DISTINCT_HOSTS, DISTINCT_PROPERTY, *neighbors.OPERATORS))
"""The operators that depend on where allocations run."""

_EQUAL = frozenset({"=", "==", "is"})
_UNEQUAL = frozenset({"!=", "not"})
_ORDERED = frozenset({"<", "<=", ">", ">="})


def holds(operator: str, left: str | None, right: str | None) -> bool:
    """Evaluate `left operator right`. None is a missing value, from an interpolation that did not resolve.

    Unknown operators never match, so that a job written for a newer version is not misplaced.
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
    """Like `holds`, but compare quantities such as `11 GiB` and `16000 MB` numerically.

    Quantities with incompatible units are unordered.
    """
    if left is not None and right is not None:
        left_amount, right_amount = quantity(left), quantity(right)
        if left_amount is not None and right_amount is not None:
            if operator in _EQUAL:
                return left_amount == right_amount
            if operator in _UNEQUAL:
                return left_amount != right_amount
            if operator in _ORDERED:
                return left_amount.measure == right_amount.measure and _amounts_ordered(
                    operator, left_amount, right_amount
                )
    return holds(operator, left, right)


def _ordered(operator: str, left: str, right: str) -> bool:
    """Compare as integers if possible, then as floats, and otherwise as strings."""
    left_value: int | float | str
    right_value: int | float | str
    try:
        left_value, right_value = int(left), int(right)
    except ValueError:
        try:
            left_value, right_value = float(left), float(right)
        except ValueError:
            left_value, right_value = left, right
    if operator == "<":
        return left_value < right_value  # type: ignore[operator]
    if operator == "<=":
        return left_value <= right_value  # type: ignore[operator]
    if operator == ">":
        return left_value > right_value  # type: ignore[operator]
    return left_value >= right_value  # type: ignore[operator]


@lru_cache(maxsize=64)
def _members(text: str) -> frozenset[str]:
    return frozenset(part.strip() for part in text.split(","))


def _matches(pattern: str, text: str) -> bool:
    """An invalid pattern matches nothing. Only jobs registered by a more lenient release can contain one."""
    try:
        return compile_pattern(pattern).search(text)
    except ValueError:
        return False


def _amounts_ordered(operator: str, left: Quantity, right: Quantity) -> bool:
    if operator == "<":
        return left.amount < right.amount
    if operator == "<=":
        return left.amount <= right.amount
    if operator == ">":
        return left.amount > right.amount
    return left.amount >= right.amount
