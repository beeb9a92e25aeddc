"""Evaluate a Go template in which some values are placeholders that only the node can resolve."""

from __future__ import annotations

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
_INSPECTS = "a template can print the values of a task or node, but cannot compare or change them"


class UnconvertibleError(Exception):
    """The message says why, without quoting the template, which may be part of a password."""


def evaluate(
    text: str, context: Mapping[str, Any], functions: Mapping[str, Callable[..., str]]
) -> str:
    """Return the output, with the context's placeholders intact. Raises UnconvertibleError.

    functions: those that Swarm adds for this kind of field.
    """
    known = {**_FUNCTIONS, **functions}
    policy = engine.SandboxPolicy(
        allow_functions=known, max_template_chars=limits.MAX_SOURCE, default_budget=_BUDGET
    )
    try:
        template = engine.Template(text, functions=known, sandbox=policy, missing_key="error")
        output: str = template.render(context)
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
        raise UnconvertibleError("a printf width must be below 1000")
    if _PLAIN_FORMAT.fullmatch(layout):
        return builtins.printf(layout, *values)
    return str(_on_known_values(builtins.printf)(layout, *values))


def _join(separator: str, *parts: str) -> str:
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
    "printf": _printf,
    "join": _join,
}
