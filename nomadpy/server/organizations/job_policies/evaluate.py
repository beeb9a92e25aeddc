"""Evaluate one policy. When run as a module, this is the server's policy worker process.

The CEL library has no cost limit and holds the GIL while it runs, so servers never import it.
"""

import functools
import re
import typing
from typing import Any

import cel
import msgspec
from cel.stdlib import STDLIB_FUNCTIONS

from nomadpy.runtime.printable import one_line
from nomadpy.server.organizations.job_policies.messages import Question, Variables, Verdict
from nomadpy.subprocesses.serving import serve

MAX_MEMORY = 512 << 20
MAX_REASON = 1000
_SYNTAX = re.compile(r"ERROR: <input>:(\d+):(\d+): (.*)")
_LOOP_VARIABLE = re.compile(r"\.\s*(?:all|exists|exists_one|filter|map)\s*\(\s*(\w+)\s*,")
_TYPES = ("bool", "bytes", "double", "int", "list", "map", "null_type", "string", "type", "uint")
_BUILT_IN = """
    bytes contains double duration dyn endsWith int matches size startsWith string timestamp type uint
    getDate getDayOfMonth getDayOfWeek getDayOfYear getFullYear getHours getMilliseconds getMinutes getMonth getSeconds
""".split()
_EXTENSIONS = {
    name: STDLIB_FUNCTIONS[name]
    for name in "bool distinct flatten indexOf join lowerAscii max min replace split substring sum trim upperAscii".split()
}
_QUOTED = re.compile(r"'(\w+)'")
_FAILURES: dict[type[Exception], str] = {
    KeyError: "a field or key is missing; check for it with has() or `in` first",
    IndexError: "a list index is out of range",
    TypeError: "an operator or function received a value of the wrong type, such as null",
    ArithmeticError: "numeric overflow or division by zero",
}


def evaluate(question: Question) -> Verdict:
    """Return the verdict. A policy that cannot be evaluated does not pass."""
    try:
        program = _compiled(question.source)
    except ValueError as error:
        match = _SYNTAX.search(str(error))
        return _failed(
            f"line {match[1]}, column {match[2]}: {match[3]}"
            if match
            else "the expression is nested too deeply"
        )
    if question.variables is None:
        return _names_checked(program, question.source)
    try:
        return _verdict_of(program.execute(_context(question.variables)))
    except (
        LookupError,
        TypeError,
        ArithmeticError,
        RuntimeError,
        ValueError,
        AttributeError,
    ) as error:
        return _failed(_without_values(error, question.source))


@functools.lru_cache(maxsize=128)
def _compiled(source: str) -> Any:
    return cel.compile(source)


def _names_checked(program: Any, source: str) -> Verdict:
    available = Variables.__struct_fields__
    unknown = set(program.variables()) - {*available, *_TYPES, *_LOOP_VARIABLE.findall(source)}
    if unknown:
        return _failed(
            f'unknown variable "{min(unknown)}"; available variables: {", ".join(available)}'
        )
    functions = sorted([*_BUILT_IN, *_EXTENSIONS])
    # Operators are among them, with names such as `_+_`.
    unknown = set(filter(str.isidentifier, program.functions())) - set(functions)
    if unknown:
        return _failed(
            f'unknown function "{min(unknown)}"; available functions: {", ".join(functions)}'
        )
    return Verdict(passed=True)


def _verdict_of(result: object) -> Verdict:
    if isinstance(result, bool):
        return Verdict(passed=result)
    reasons: list[Any] = result if isinstance(result, list) else [result]
    if not all(isinstance(reason, str) for reason in reasons):
        return _failed("the result must be a boolean, a string or a list of strings")
    return _failed("; ".join(filter(None, reasons))) if any(reasons) else Verdict(passed=True)


def _failed(reason: str) -> Verdict:
    return Verdict(passed=False, reason=one_line(reason[:MAX_REASON]))


def _without_values(error: Exception, source: str) -> str:
    """Library messages can quote the job, which may contain secrets. Keep only a name that appears in the policy."""
    reason = next(
        (text for kind, text in _FAILURES.items() if isinstance(error, kind)),
        "a function received invalid arguments",
    )
    name = _QUOTED.search(str(error))
    at = f' at "{name[1]}"' if name and name[1] in re.findall(r"\w+", source) else ""
    return f"evaluation failed{at}: {reason}"


@functools.lru_cache(maxsize=1)
def _context(encoded: bytes) -> dict[str, Any]:
    variables = msgspec.structs.asdict(msgspec.msgpack.decode(encoded, type=Variables))
    return {name: _document(value) for name, value in variables.items()} | _EXTENSIONS


def _document(value: Any) -> Any:
    """Convert a value to API JSON without nulls: lists and maps become empty, and other fields are omitted."""
    if isinstance(value, list):
        return [_document(item) for item in value]
    if isinstance(value, dict):
        return {key: _document(item) for key, item in value.items()}
    if not isinstance(value, msgspec.Struct):
        return value
    fields = {}
    for name, wire_name, empty in _fields(type(value)):
        if (inner := getattr(value, name)) is not None:
            fields[wire_name] = _document(inner)
        elif empty is not None:
            fields[wire_name] = empty()
    return fields


@functools.cache
def _fields(struct: Any) -> list[tuple[str, str, type | None]]:
    """Return each field's name, its wire name, and its container type (`list`, `dict` or None)."""
    fields = []
    for field in msgspec.structs.fields(struct):
        kinds: list[Any] = [typing.get_origin(argument) for argument in typing.get_args(field.type)]
        fields.append(
            (field.name, field.encode_name, next((k for k in kinds if k in (list, dict)), None))
        )
    return fields


if __name__ == "__main__":
    serve(
        Question,
        evaluate,
        max_memory=MAX_MEMORY,
        no_memory=_failed("the expression uses too much memory"),
    )
