"""Values in an Aurora file and the operations on them. Every result is charged against a shared budget."""

import ast
import operator
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

MAX_STEPS = 2_000_000
"""The total number of expressions, items and characters that one file may evaluate."""
MAX_NUMBER = 2**63
_PERCENT = re.compile(r"%(?:\((\w+)\))?(0?\d{0,2}(?:\.\d)?[sdif]|%)?")
_BRACES = re.compile(r"\{\{|\}\}|\{([^{}]*)\}")
_ARITHMETIC: dict[type[ast.operator], Callable[[Any, Any], Any]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.truediv,
    ast.FloorDiv: operator.floordiv,
    ast.Mod: operator.mod,
}


@dataclass(frozen=True, eq=False, repr=False)
class Struct:
    """An Aurora object, such as a Job.

    places: the file and line of each field, with the object's own under "". scopes: the bindings added by `bind`;
    the first match wins.
    """

    kind: str
    fields: dict[str, Any] = field(default_factory=dict)
    places: dict[str, tuple[str, int]] = field(default_factory=dict)
    scopes: tuple[dict[str, Any], ...] = ()

    def bind(self, *scopes: Any, **names: Any) -> Struct:
        """Return a copy with additional bindings for `{{...}}` references."""
        bindings = [scope.fields if isinstance(scope, Struct) else dict(scope) for scope in scopes]
        return replace(self, scopes=(names, *reversed(bindings), *self.scopes))


class Functions:
    """A built-in name whose attributes are functions, such as `Tasks`."""

    def __init__(self, **functions: Callable[..., Any]) -> None:
        self.by_name = functions


class Budget:
    """Limits evaluation time and memory."""

    def __init__(self) -> None:
        self._remaining = MAX_STEPS

    def spend(self, steps: int) -> None:
        """Raises ValueError if the budget is exhausted."""
        self._remaining -= max(1, steps)
        if self._remaining < 0:
            raise ValueError(f"evaluating the file exceeded the limit of {MAX_STEPS} steps")

    def pay(self, value: Any) -> Any:
        """Charge the budget for a value's full size and return it, which also bounds comparing and copying it."""
        self.spend(len(value) if isinstance(value, str) else 10)
        if isinstance(value, int | float) and not abs(value) <= MAX_NUMBER:
            raise ValueError("a number is too large")
        if isinstance(value, dict):
            self.pay([*value, *value.values()])
        elif isinstance(value, list | tuple):
            for item in value:
                self.pay(item)
        return value

    def text(self, value: Any) -> str:
        """Convert a string or number to a string."""
        if not isinstance(value, str | int | float):
            raise TypeError("only strings and numbers can be interpolated into a string")
        self.pay(value)
        return str(value)


def calculate(kind: ast.operator, left: Any, right: Any, budget: Budget) -> Any:
    """Evaluate a binary operation as in Python 2, which Aurora's client uses."""
    if isinstance(kind, ast.Mod) and isinstance(left, str):
        return _percent(left, right, budget)
    if type(kind) not in _ARITHMETIC:
        raise ValueError("only the operators + - * / // % are supported")
    if isinstance(kind, ast.Div) and isinstance(left, int) and isinstance(right, int):
        return left // right
    for items, times in ((left, right), (right, left)):
        if isinstance(kind, ast.Mult) and isinstance(items, str | list | tuple):
            budget.spend(len(items) * operator.index(times))
    return _ARITHMETIC[type(kind)](left, right)


def _percent(template: str, operand: Any, budget: Budget) -> str:
    waiting = list(operand) if isinstance(operand, tuple) else [operand]

    def substitute(match: re.Match[str]) -> str:
        if match[2] is None:
            raise ValueError("only the %s, %d, and %f format specifiers are supported")
        if match[2] == "%":
            return "%"
        value = operand[match[1]] if match[1] else waiting.pop(0)
        budget.text(value)
        return budget.text(f"%{match[2]}" % value)

    return _PERCENT.sub(substitute, template)


def method(owner: Any, name: str, budget: Budget) -> Callable[..., Any]:
    """Return an allowlisted method of a value. No other attributes are accessible."""
    if isinstance(owner, Struct):
        if name == "bind":
            budget.spend(len(owner.scopes))
            return owner.bind
        if name in owner.fields:
            return lambda: owner.fields[name]
    elif isinstance(owner, Functions) and name in owner.by_name:
        return owner.by_name[name]
    elif isinstance(owner, str):
        if name == "format":
            return lambda *args, **kwargs: _format(owner, args, kwargs, budget)
        if name == "join":
            return lambda parts: _join(owner, list(parts), budget)
        if name == "replace":
            return lambda old, new: _join(new, owner.split(old), budget)
        if name in ("lower", "upper", "strip", "split", "startswith", "endswith"):
            return lambda *args: getattr(owner, name)(*args)
    elif isinstance(owner, dict) and name in ("items", "keys", "values"):
        return lambda: list(getattr(owner, name)())
    elif (type(owner), name) in (
        (dict, "get"),
        (dict, "update"),
        (list, "append"),
        (list, "extend"),
    ):
        return lambda *args: getattr(owner, name)(*args)
    raise ValueError(f".{name} is not supported; replace it with its result")


def _join(separator: str, parts: list[str], budget: Budget) -> str:
    budget.spend(len(separator) * len(parts))
    return str.join(separator, parts)


def _format(template: str, args: tuple[Any, ...], kwargs: dict[str, Any], budget: Budget) -> str:
    waiting = list(args)

    def substitute(match: re.Match[str]) -> str:
        key = match[1]
        if key is None:
            return match[0][0]
        if not key:
            return budget.text(waiting.pop(0))
        return budget.text(args[int(key)] if key.isdecimal() else kwargs[key])

    return _BRACES.sub(substitute, template)
