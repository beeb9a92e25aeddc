"""Parse a job file in HCL, or in HCL's JSON form, into the API's JSON."""

from collections.abc import Mapping, Sequence
from typing import Any

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.body_parser import json_blocks, json_body, parse_body
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError, HclError, NamedText
from nomadpy.hcl.expression_parser import parse_expression
from nomadpy.hcl.functions.signature import Function
from nomadpy.jobspec.hcl.block_errors import (
    label_errors,
    unsupported_argument,
    unsupported_block,
)
from nomadpy.jobspec.hcl.blocks import BlockReader
from nomadpy.jobspec.hcl.schema import schema
from nomadpy.jobspec.hcl.variables import Assignment, Scope, given_in_file

MAX_LENGTH = 4 * 1024 * 1024
"""The maximum file length, in characters."""

_TOO_DEEP = Diagnostic(
    -1, -1, "Nested too deeply", "An expression in the file exceeds the maximum nesting depth."
)
_TOP = {"job": "name", "variable": "name", "variables": "", "locals": ""}


def parse_job(
    source: NamedText,
    functions: Mapping[str, Function],
    *,
    files: Sequence[NamedText] = (),
    flags: Mapping[str, str] | None = None,
    environment: Mapping[str, str] | None = None,
    strict: bool = True,
) -> dict[str, Any]:
    """Parse a job file into the API's JSON. Unset fields are null or zero.

    Variables take their values from `environment` (by name), then `files` in order, then `flags`. strict: reject values
    for undefined variables. Raises HclError with all errors.
    """
    source, files = _strip_bom(source), [_strip_bom(file) for file in files]
    diagnostics: list[tuple[NamedText, Diagnostic]] = []
    try:
        if len(source.text) > MAX_LENGTH:
            raise DiagnosticError(
                0, 0, "File too long", f"A job file must not exceed {MAX_LENGTH} characters."
            )
        syntax: list[Diagnostic] = []
        body, is_json = _body(source.text, syntax)
        if syntax:
            raise HclError([(source, problem) for problem in syntax])
    except DiagnosticError as error:
        raise HclError([(source, error.problem)]) from error
    except RecursionError as error:
        raise HclError([(source, _TOO_DEEP)]) from error
    assignments = _assignments(environment or {}, files, flags or {}, diagnostics)
    reader = BlockReader(is_json=is_json)
    scope = Scope(
        source, functions, assignments, lambda text, problem: diagnostics.append((text, problem))
    )
    job: dict[str, Any] = {}
    try:
        block = _top_level(body, scope, reader)
        if strict:
            diagnostics += _undefined(scope, assignments)
        if block is not None and not (diagnostics or reader.problems):
            job = _complete(reader.struct("Job", block, scope.evaluator), block.labels[0].text)
    except DiagnosticError as error:
        reader.problems.append(error.problem)
    except RecursionError:
        reader.problems.append(_TOO_DEEP)
    diagnostics += [(source, problem) for problem in reader.problems]
    if diagnostics:
        raise HclError(diagnostics)
    return job


def _strip_bom(file: NamedText) -> NamedText:
    """Remove the byte-order mark, which is present if a client sends a file unchanged."""
    return NamedText(file.name, file.text[1:]) if file.text.startswith("\ufeff") else file


def _body(text: str, syntax: list[Diagnostic]) -> tuple[ast.Body, bool]:
    if not text.lstrip().startswith("{"):
        return parse_body(text, syntax), False
    node = parse_expression(text, is_json=True)
    if not isinstance(node, ast.Fields):
        raise DiagnosticError.at(node, "Invalid JSON", "A JSON job file must contain an object.")
    parsed = json_body(node)
    result = ast.Body(closed=parsed.closed)
    for attribute in parsed.attributes.values():
        if attribute.name not in _TOP:
            raise unsupported_argument(attribute, _TOP)
        result.blocks += json_blocks(attribute, 1 if _TOP[attribute.name] else 0)
    return result, True


def _assignments(
    environment: Mapping[str, str],
    files: Sequence[NamedText],
    flags: Mapping[str, str],
    diagnostics: list[tuple[NamedText, Diagnostic]],
) -> dict[str, Assignment]:
    assignments = {
        name: Assignment(NamedText(f"NOMAD_VAR_{name}", text), None, text)
        for name, text in environment.items()
    }
    for file in files:
        try:
            assignments |= given_in_file(file)
        except DiagnosticError as error:
            diagnostics.append((file, error.problem))
        except RecursionError:
            diagnostics.append((file, _TOO_DEEP))
    for name, text in flags.items():
        assignments[name] = Assignment(NamedText(f"-var {name}", text), None, text)
    return assignments


def _undefined(
    scope: Scope, assignments: Mapping[str, Assignment]
) -> list[tuple[NamedText, Diagnostic]]:
    return [
        (
            value.source,
            Diagnostic(
                value.start if value.node else -1,
                value.start + len(name) if value.node else -1,
                "Undefined variable",
                f'A value was given for "{name}", but the job file does not define that variable. '
                "Define it, or use -hcl2-strict=false to ignore undefined variables.",
            ),
        )
        for name, value in assignments.items()
        if name not in scope.variables and not value.source.name.startswith("NOMAD_VAR_")
    ]


def _top_level(body: ast.Body, scope: Scope, reader: BlockReader) -> ast.Block | None:
    """Add variables and locals to the scope, and return the job block."""
    for attribute in body.attributes.values():
        reader.problems.append(unsupported_argument(attribute, (), _TOP).problem)
    jobs: list[ast.Block] = []
    for block in body.blocks:
        if block.type not in _TOP:
            reader.problems.append(unsupported_block(block, _TOP, ()).problem)
        elif problems := label_errors(block, _TOP[block.type]):
            reader.problems += problems
        elif block.type == "job":
            jobs.append(block)
        elif block.type == "variable":
            scope.add_variable(block)
        elif block.type == "variables":
            scope.add_variables(block.body)
        else:
            scope.add_locals(block.body)
    for duplicate in jobs[1:]:
        reader.problems.append(
            Diagnostic(
                duplicate.start,
                duplicate.end,
                "Duplicate job block",
                'Only one block of type "job" is allowed. Another was defined before it.',
            )
        )
    scope.settle()
    if not jobs and not reader.problems:
        reader.problems.append(
            Diagnostic(body.closed, body.closed, "Missing job block", 'A "job" block is required.')
        )
    return jobs[0] if jobs else None


def _complete(job: dict[str, Any], name: str) -> dict[str, Any]:
    """Name the job, wrap each top-level task in a group, and copy shared settings to every task."""
    job["ID"] = job["ID"] if job["ID"] is not None else name
    job["Name"] = job["Name"] if job["Name"] is not None else name
    implicit_groups = [
        {**schema("TaskGroup").empty, "Name": task["Name"], "Tasks": [task]}
        for task in job.pop("+tasks", None) or []
    ]
    job["TaskGroups"] = [*implicit_groups, *(job["TaskGroups"] or [])] or None
    vault, secrets = job.pop("+vault", None), job.pop("+secrets", None) or []
    env = job.pop("+env", None) or {}
    for group in job["TaskGroups"] or []:
        group_vault = group.pop("+vault", None) or vault
        group_secrets = [*secrets, *(group.pop("+secrets", None) or [])]
        group_env = {**env, **(group.pop("+env", None) or {})}
        for task in group["Tasks"] or []:
            task["Env"] = {**group_env, **(task["Env"] or {})} if group_env else task["Env"]
            task["Vault"] = task["Vault"] or group_vault
            task["Secrets"] = [*(task["Secrets"] or []), *group_secrets] or None
    return job
