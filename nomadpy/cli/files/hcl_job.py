"""Job files in HCL on the command line: variables from flags, files and the environment."""

from __future__ import annotations

import json
import os
import re
import shlex
from typing import Any, NamedTuple

from nomadpy.cli.errors import CliError
from nomadpy.cli.files.text_input import read_job_text
from nomadpy.cli.flags import Flag, Options, many

VARIABLES = (
    many("var", "A variable of an HCL job file.", "name=value"),
    many("var-file", "A file with variables of an HCL job file.", "path"),
    Flag(
        "hcl2-strict",
        "Refuse values for variables that the file does not define (the default; -hcl2-strict=false allows them).",
    ),
)
"""The flags of every command that reads a job file."""

_OPENING = re.compile(
    r"(?:\s+|\#[^\n]*|//[^\n]*|/\*.*?\*/)*"
    r'(?:job|variables?|locals)[ \t]*(?:"[^"\n]*"[ \t]*|[\w-]+[ \t]*)*\{',
    re.DOTALL,
)
_ENVIRONMENT = "NOMAD_VAR_"


class Variables(NamedTuple):
    """flags: from -var. files: paths of -var-file. strict: whether unknown names are an error."""

    flags: dict[str, str]
    files: tuple[str, ...] = ()
    strict: bool = True


def variables(options: Options) -> Variables:
    """Read the flags of VARIABLES. Raises CliError."""
    flags: dict[str, str] = {}
    for given in options.many("var"):
        name, equals, value = given.partition("=")
        if not equals:
            raise CliError(
                f'Error getting job struct: -var "{given}" is not name=value, such as -var count=3'
            )
        flags[name.strip()] = value
    strict = bool(options.given.get("hcl2-strict", True))
    return Variables(flags, tuple(options.many("var-file")), strict)


def as_given(options: Options) -> list[str]:
    """The flags of VARIABLES that set values, for a command that does the same again."""
    return [f"-{name}={value}" for name in ("var-file", "var") for value in options.many(name)]


def is_hcl(path: str, text: str) -> bool:
    """Whether a job file is HCL, or HCL's JSON form, and not the API's JSON or YAML."""
    if path.endswith((".hcl", ".nomad")):
        return True
    if path.endswith((".yaml", ".yml")):
        return False
    return _is_json_form(text) if text.lstrip().startswith("{") else bool(_OPENING.match(text))


def _is_json_form(text: str) -> bool:
    """`{"job": {"web": {...}}}`: a name where the API's JSON has the job's fields."""
    if not re.match(r'\s*\{\s*"(?:job|variables?|locals|//)"\s*:', text):
        return False
    try:
        job = json.loads(text).get("job")
    except (ValueError, RecursionError):
        return False
    while isinstance(job, list) and job:
        job = job[0]
    return (
        isinstance(job, dict)
        and len(job) == 1
        and isinstance(next(iter(job.values())), (dict, list))
    )


def parse(text: str, path: str, given: Variables) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the job, and what is stored as its submission. Raises CliError with every mistake."""
    from nomadpy.cli.files.file_functions import file_functions
    from nomadpy.entropy import SystemEntropy
    from nomadpy.hcl.faults import HclFaultsError, NamedText
    from nomadpy.hcl.functions.library import library
    from nomadpy.jobspec.hcl.job import parse_job

    name = "standard input" if path == "-" else path
    files = [NamedText(file, read_job_text(file)) for file in given.files]
    environment = {
        key.removeprefix(_ENVIRONMENT): value
        for key, value in os.environ.items()
        if key.startswith(_ENVIRONMENT)
    }
    chance = SystemEntropy()
    folder = "" if path == "-" else os.path.dirname(path)
    functions = library(chance.uuid, chance.token_bytes, file_functions(folder))
    try:
        job = parse_job(
            NamedText(name, text),
            functions,
            files=files,
            flags=given.flags,
            environment=environment,
            strict=given.strict,
        )
    except HclFaultsError as error:
        raise CliError(f"Error getting job struct: {error.message}") from error
    used = {n: environment[n] for n in _declared(text) & set(environment)} if environment else {}
    submission = {
        "Source": text,
        "Format": "json" if text.lstrip().startswith("{") else "hcl2",
        "VariableFlags": {**used, **given.flags} or None,
        "Variables": "\n".join(file.text for file in files),
    }
    return job, submission


def _declared(text: str) -> set[str]:
    """The names of the variables that a job file defines. The file was parsed before, so it has no mistakes."""
    from nomadpy.hcl.body_parser import parse_body
    from nomadpy.hcl.lenient import Part, read_json

    if text.lstrip().startswith("{"):
        values = [e.value for e in read_json(text).body.entries if e.name.startswith("variable")]
        return {entry.name for part in values if isinstance(part, Part) for entry in part.entries}
    blocks = parse_body(text).blocks
    named = {block.labels[0].text for block in blocks if block.type == "variable"}
    return named.union(*(block.body.attributes for block in blocks if block.type == "variables"))


def run_with(submission: dict[str, Any]) -> list[str]:
    """The values that a stored job file was run with, as lines of comments; empty when there were none."""
    flags: dict[str, str] = submission.get("VariableFlags") or {}
    files = str(submission.get("Variables") or "").splitlines()
    lines = [f"-var {shlex.quote(f'{name}={value}')}" for name, value in sorted(flags.items())]
    found = (
        ["", "# It was run with these flags:", *(f"#   {one}" for one in lines)] if lines else []
    )
    if files:
        found += ["", "# It was run with this file of variables:", *(f"#   {one}" for one in files)]
    return found
