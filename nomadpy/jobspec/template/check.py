"""Check a template without rendering it: its syntax, functions, and the variables it reads. Pure.

Importing this module loads the template engine, which takes about 250 ms, so import it only for jobs with
templates.
"""

import dataclasses
import difflib
import functools
import re
from collections.abc import Iterable, Iterator
from typing import Literal

import msgspec

from nomadpy.jobspec.template import inputs, limits
from nomadpy.jobspec.template.engine import (
    BUILTIN_FUNCTIONS,
    TemplateSyntaxError,
    nodes,
    parse_template,
)
from nomadpy.jobspec.template.functions import unsupported
from nomadpy.jobspec.template.functions.library import functions, is_denied
from nomadpy.jobspec.template.functions.lookups import VARIABLE_FUNCTIONS, Lookups
from nomadpy.jobspec.template.functions.scratch import in_parentheses

_WORD = re.compile(r"[^\W\d]\w*")


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that fails the template when rendering reaches it.

    line: 1-based, within the template. function: "" for a syntax error. feature: what an `unsupported` function
    requires, such as "host access".
    """

    kind: Literal["syntax", "unknown", "unsupported", "denied", "argument"]
    line: int
    message: str
    function: str = ""
    feature: str = ""


class VariableRead(msgspec.Struct, frozen=True, kw_only=True):
    """A variable that the template references with a string literal.

    namespace: "" for the job's namespace. is_prefix: `path` is a prefix to list.
    """

    line: int
    function: str
    path: str
    namespace: str = ""
    is_prefix: bool = False


class SecretRead(msgspec.Struct, frozen=True, kw_only=True):
    """A call to a Vault function. path: "" unless it is a string literal. is_write: it has parameters."""

    line: int
    function: str
    path: str = ""
    is_write: bool = False


class TemplateCheck(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a check. The lists are sorted by line. A syntax error suppresses all other results."""

    problems: list[Problem] = []
    variables: list[VariableRead] = []
    secrets: list[SecretRead] = []


def check_template(
    text: str, *, left: str = "", right: str = "", denied: Iterable[str] = ()
) -> TemplateCheck:
    """left, right: the delimiters, "" for the default. denied: a node's `function_denylist`."""
    if len(text) > limits.MAX_SOURCE:
        return _syntax_error(1, f"the template is longer than {limits.MAX_SOURCE} characters")
    left, right = left or "{{", right or "}}"
    source = in_parentheses(text, left, right)
    try:
        # Every word counts as a function here, so that all unknown ones are reported and not just the first.
        tree = parse_template(
            source,
            left_delimiter=left,
            right_delimiter=right,
            functions=set(_WORD.findall(source)) - {"break", "continue"},
        )
    except TemplateSyntaxError as error:
        return _syntax_error(error.line, str(error).split(": ", 1)[-1])
    except RecursionError, UnicodeError:
        return _syntax_error(1, "the template is nested too deeply, or is not valid UTF-8")
    except ValueError:
        return _syntax_error(1, limits.HUGE_NUMBER)
    calls = sorted(_calls(tree), key=lambda call: call[0].start)
    encoded, patterns = source.encode(), tuple(denied)
    problems: dict[str, Problem] = {}
    call_problems: list[Problem] = []
    variables: list[VariableRead] = []
    secrets: list[SecretRead] = []
    line, position = 1, 0
    for name_node, arguments in calls:
        line += encoded.count(b"\n", position, name_node.start)
        position, name = name_node.start, name_node.name
        if name in problems:
            call_problems.append(msgspec.structs.replace(problems[name], line=line))
        elif problem := _problem(name, line, patterns, suggest=len(problems) < 20):
            problems[name] = problem
            call_problems.append(problem)
        else:
            try:
                if name in inputs.VAULT_KINDS:
                    secrets.append(_secret(name, arguments, line))
                elif name in VARIABLE_FUNCTIONS and len(arguments) == 1 and arguments[0]:
                    variables.append(_variable(name, arguments[0], line))
            except inputs.TemplateError as error:
                call_problems.append(
                    Problem(kind="argument", line=line, function=name, message=f"{name}: {error}")
                )
    return TemplateCheck(
        problems=list(dict.fromkeys(call_problems)), variables=variables, secrets=secrets
    )


@functools.cache
def supported_functions() -> frozenset[str]:
    """The names of all functions that a template can call."""
    known = functions(Lookups({}, {}, ""), 0, b"", ())
    # The sandbox removes `call`.
    return (BUILTIN_FUNCTIONS | known.keys()) - unsupported.REASONS.keys() - {"call"}


def _syntax_error(line: int, message: str) -> TemplateCheck:
    return TemplateCheck(problems=[Problem(kind="syntax", line=line, message=message)])


def _problem(name: str, line: int, denied: tuple[str, ...], *, suggest: bool) -> Problem | None:
    """suggest: whether to search for a similar name, which is slow."""
    if name in unsupported.REASONS:
        message = f"function {name!r} is not supported: {unsupported.REASONS[name]}"
        return Problem(
            kind="unsupported",
            line=line,
            function=name,
            feature=unsupported.FEATURES[name],
            message=message,
        )
    if name not in supported_functions():
        message = f"unknown function {name!r}"
        if f"sprig_{name}" in supported_functions():
            message += f"; did you mean 'sprig_{name}'?"
        elif suggest and (
            close := difflib.get_close_matches(name[:64], sorted(supported_functions()), 1, 0.75)
        ):
            message += f"; did you mean {close[0]!r}?"
        return Problem(kind="unknown", line=line, function=name, message=message)
    if is_denied(name, denied):
        message = f"function {name!r} is disabled by the node's function_denylist"
        return Problem(kind="denied", line=line, function=name, message=message)
    return None


def _variable(function: str, argument: str, line: int) -> VariableRead:
    kind = VARIABLE_FUNCTIONS[function]
    dependency = inputs.variable(argument, kind, "", region=None)
    return VariableRead(
        line=line,
        function=function,
        path=dependency.name,
        namespace=dependency.namespace,
        is_prefix=kind == "variables",
    )


def _secret(function: str, arguments: list[str | None], line: int) -> SecretRead:
    path = inputs.vault_path(arguments[0]) if arguments and arguments[0] else ""
    return SecretRead(line=line, function=function, path=path, is_write=len(arguments) > 1)


def _calls(tree: nodes.ParsedTemplate) -> Iterator[tuple[nodes.IdentifierNode, list[str | None]]]:
    """Yield every function call with its direct and piped arguments. Arguments other than string literals are None."""
    pending: list[object] = [tree]
    while pending:
        node = pending.pop()
        if isinstance(node, nodes.PipeNode):
            piped: tuple[nodes.TermNode, ...] = ()
            for command in node.commands:
                first, *rest = command.arguments
                if isinstance(first, nodes.IdentifierNode):
                    all_arguments = (*rest, *piped)
                    yield (
                        first,
                        [
                            n.value if isinstance(n, nodes.StringNode) else None
                            for n in all_arguments
                        ],
                    )
                    pending += rest
                else:
                    pending += command.arguments
                piped = (first,)
        elif isinstance(node, nodes.IdentifierNode):
            yield node, []
        elif isinstance(node, tuple):
            pending += node
        elif dataclasses.is_dataclass(node):
            pending += [getattr(node, field.name) for field in dataclasses.fields(node)]
