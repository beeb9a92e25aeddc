"""The Go template engine. No other module imports `gotpl`.

It has one author, and some of these names are internal to it. pyproject.toml therefore pins its version, and a test pins its
hashes in uv.lock. Review a new release before you change either.
"""

import re
from collections.abc import Mapping
from typing import Any

from gotpl import (
    BudgetExceededError,
    ContextFunction,
    ExecutionBudget,
    RenderContext,
    SandboxPolicy,
    Template,
    TemplateError,
    TemplateExecutionError,
    TemplateSyntaxError,
    render,
)
from gotpl.parse import lexer, nodes
from gotpl.parse.parser import parse_template
from gotpl.parse.semantic import BUILTIN_FUNCTIONS
from gotpl.runtime.gofmt import sprintf
from gotpl.runtime.sync_vm import format_value
from gotpl.runtime.values import INVALID, UNTYPED_NIL
lazy from gotpl.funcs.sprig import hermetic_text_func_map

__all__ = [
    "BUILTIN_FUNCTIONS",
    "INVALID",
    "UNTYPED_NIL",
    "BudgetExceededError",
    "ContextFunction",
    "ExecutionBudget",
    "RenderContext",
    "SandboxPolicy",
    "Template",
    "TemplateError",
    "TemplateExecutionError",
    "TemplateSyntaxError",
    "format_value",
    "nodes",
    "parse_template",
    "render",
    "sprig_functions",
    "sprintf",
]

# The lexer's pattern for octal numbers nests two repetitions, so 40 digits take hours to match. This one is equivalent.
for _name in ("_NUMBER_PATTERN", "_COMPLEX_PATTERN"):
    _pattern = getattr(lexer, _name).pattern
    _linear = _pattern.replace(lexer._LEGACY_OCTAL_INTEGER, "0(?:_?[0-7])+")
    setattr(lexer, _name, re.compile(_linear))


def sprig_functions(**sources: Any) -> Mapping[str, Any]:
    """Return the Sprig functions for a clock and entropy source. They are slow to import, and the CLI's `-t` flag does not use them."""
    return hermetic_text_func_map(**sources)
