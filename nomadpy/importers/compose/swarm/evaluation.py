"""Evaluate a Go template in which some values are placeholders that only the node can resolve."""

import operator
import re
from collections.abc import Callable, Mapping
from typing import Any

from nomadpy.importers.model import MARK
from nomadpy.jobspec.template import engine, inputs, limits
from nomadpy.jobspec.template.functions import builtins
from nomadpy.jobspec.template.functions.values import StringMap

_BUDGET = engine.ExecutionBudget(
    max_output_chars=limits.MAX_SOURCE,
    max_iterations=10_000,
    max_template_depth=20,
    max_function_calls=10_000,
)
_PLAIN_FORMAT = re.compile(r"(?:[^%]|%[sv%])*+")
_HUGE_WIDTH = re.compile(r"%[-+# .\d\[\]]{0,20}(\d{4}|\*)")
_INVALID = "it is not a valid Swarm template"
_TOO_LARGE = "a template is limited to 1 MiB of text, and 10,000 iterations or function calls"
_MAX_WIDTH = 1000
_INSPECTS = "a template can print the values of a task or node, but cannot compare or change them"


class UnconvertibleError(Exception):
    """The message says why, without quoting the template, which may be part of a password."""


def evaluate(
    text: str, context: Mapping[str, Any], functions: Mapping[str, Callable[..., str]]
) -> str:
    """Return the output, with the context's placeholders intact. Raises UnconvertibleError.

    functions: those that Swarm adds for this kind of field.
    """
    _check_size(len(text))
    known = _with_size_limit({**_FUNCTIONS, **functions})
    policy = engine.SandboxPolicy(
        allow_functions=known, max_template_chars=limits.MAX_SOURCE, default_budget=_BUDGET
    )
    try:
        template = engine.Template(text, functions=known, sandbox=policy, missing_key="error")
        output: str = template.render(context)
    except engine.BudgetExceededError:
        raise UnconvertibleError(_TOO_LARGE) from None
    except (engine.TemplateError, inputs.TemplateError, ValueError, RecursionError) as error:
        cause = error.__cause__
        raise (
            cause if isinstance(cause, UnconvertibleError) else UnconvertibleError(_INVALID)
        ) from None
    parts = output.split(MARK)
    # An escape such as "\x00" must not pass for a placeholder.
    if len(parts) % 2 == 0 or not set(parts[1::2]) <= _placeholder_names(context):
        raise UnconvertibleError("its output contains a null character")
    return output


def _check_size(characters: int) -> None:
    if characters > limits.MAX_SOURCE:
        raise UnconvertibleError(_TOO_LARGE)


def _with_size_limit(functions: Mapping[str, Callable[..., Any]]) -> dict[str, Callable[..., Any]]:
    """Limit the text that one evaluation's functions return. The engine counts only output, and variables can hold more."""
    total = 0

    def limited(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*values: Any) -> Any:
            nonlocal total
            _check_size(sum(len(str(value)) for value in values))
            result = function(*values)
            total += len(result) if isinstance(result, str) else 0
            _check_size(total)
            return result

        return call

    return {name: limited(function) for name, function in functions.items()}


def _placeholder_names(value: object) -> set[str]:
    if isinstance(value, Mapping):
        return {name for item in value.values() for name in _placeholder_names(item)}
    return set(str(value).split(MARK)[1::2])


def _on_known_values(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function whose result would be wrong for a placeholder."""

    def call(*values: Any) -> Any:
        if any(isinstance(value, str) and MARK in value for value in values):
            raise UnconvertibleError(_INSPECTS)
        return function(*values)

    return call


def _index(container: Any, *keys: Any) -> Any:
    """As in Go, a missing label is an empty string."""
    is_map = isinstance(container, Mapping)
    return builtins.index(StringMap(container) if is_map else container, *keys)


def _printf(layout: str, *values: Any) -> str:
    if _HUGE_WIDTH.search(layout):
        raise UnconvertibleError(f"a printf width must be below {_MAX_WIDTH}")
    longest = max((len(str(value)) for value in values), default=0)
    _check_size(layout.count("%") * max(longest, _MAX_WIDTH))
    if _PLAIN_FORMAT.fullmatch(layout):
        return builtins.printf(layout, *values)
    return str(_on_known_values(builtins.printf)(layout, *values))


def _join(separator: str, *parts: str) -> str:
    _check_size(len(separator) * len(parts))
    return separator.join(parts)


def _slice(text: str, start: int = 0, end: int | None = None) -> str:
    return text[start:end]


def _escaper(name: str) -> Callable[[Any], str]:
    return lambda value: str(engine.render(f"{{{{{name} .}}}}", value))


_INSPECTING: dict[str, Callable[..., Any]] = {
    "eq": builtins.equal,
    "ne": builtins.not_equal,
    "lt": operator.lt,
    "le": operator.le,
    "gt": operator.gt,
    "ge": operator.ge,
    "len": len,
    "index": _index,
    "slice": _slice,
    **{name: _escaper(name) for name in ("html", "js", "urlquery")},
}
_FUNCTIONS = {
    **{name: _on_known_values(function) for name, function in _INSPECTING.items()},
    "print": builtins.print_values,
    "printf": _printf,
    "println": builtins.print_line,
    "join": _join,
}
