"""Evaluate function calls and operators in a task's `config`, such as `${NOMAD_MEMORY_LIMIT / 2}`. Pure.

These expressions depend on the task's variables, so the client evaluates them each time the task starts. Anything
that cannot be evaluated is left unchanged, because it may be intended for a shell.
"""

import re
from collections.abc import Iterable, Mapping
from decimal import Decimal

from nomadpy.jobspec.interpolate import lookup

MAX_EXPRESSIONS = 100
"""The limit on distinct expressions per task."""
MAX_LENGTH = 256
_MAX_STEPS = 500
_FUNCTIONS = "abs coalesce concat jsondecode jsonencode length lower max min reverse strlen substr upper".split()
# Operators require spaces. Without them, the text is shell syntax, as in ${name/old/new}.
_EXPRESSION = re.compile(r"[a-z]+\(|\(*[\w.-]+ +[-+*/%=!<>?&|]")
# The first two alternatives skip strings and the names of functions.
_NAME = re.compile(r'"(?:[^"\\]|\\.)*"|\w+\(|(?<![\w.])([A-Za-z_][\w.-]*)')


def is_expression(reference: str) -> bool:
    """Whether the content of a `${...}` is an expression rather than a plain name."""
    return _EXPRESSION.match(reference) is not None


def evaluated(references: Iterable[str], names: Mapping[str, str]) -> dict[str, str]:
    """Return the values of the references that are expressions over known names, by their text."""
    expressions = [
        reference
        for reference in dict.fromkeys(references)
        if len(reference) <= MAX_LENGTH and is_expression(reference)
    ]
    values = {reference: _value(reference, names) for reference in expressions[:MAX_EXPRESSIONS]}
    return {text: value for text, value in values.items() if value is not None}


def _value(expression: str, names: Mapping[str, str]) -> str | None:
    # Few tasks have expressions, so most agents never load the evaluator.
    from nomadpy.hcl.budget import Budget
    from nomadpy.hcl.diagnostics import DiagnosticError
    from nomadpy.hcl.evaluate import Evaluator
    from nomadpy.hcl.expression_parser import parse_expression
    from nomadpy.hcl.functions.library import library
    from nomadpy.hcl.values import to_text

    # Names such as `attr.driver.docker` and `attr.driver.docker.version` form no tree, so each gets a placeholder.
    scope: dict[str, str | None] = {}

    def placeholder(match: re.Match[str]) -> str:
        if match[1] in (None, "true", "false", "null"):
            return match[0]
        name = f"v{len(scope)}"
        scope[name] = lookup(match[1], names)
        return name

    text = _NAME.sub(placeholder, expression)
    if None in scope.values():
        return None
    functions = {
        name: function for name, function in library(str, bytes).items() if name in _FUNCTIONS
    }
    try:
        value = Evaluator(text, functions, scope, Budget(_MAX_STEPS)).value(parse_expression(text))
    except DiagnosticError:
        return None
    return to_text(value) if isinstance(value, bool | Decimal | str) else None
