"""Parsing of HCL job files, with variables from flags, files, and the environment."""

import json
import os
import re
import shlex
from typing import Any, NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.local.text_input import read_job_text
lazy from nomadpy.hcl.body_parser import parse_body
lazy from nomadpy.hcl.config_parser import Part, read_json
lazy from nomadpy.hcl.diagnostics import HclError, NamedText
lazy from nomadpy.hcl.functions.library import library
lazy from nomadpy.jobspec.hcl.job import parse_job
lazy from nomadpy.local.file_functions import file_functions
lazy from nomadpy.runtime.entropy import SystemEntropy

_OPENING = re.compile(
    # Possessive, because backtracking into leading spaces and comments takes exponential time.
    r"(?:\s+|\#[^\n]*|//[^\n]*|/\*.*?\*/)*+"
    r'(?:job|variables?|locals)[ \t]*(?:"[^"\n]*"[ \t]*|[\w-]+[ \t]*)*\{',
    re.DOTALL,
)
_ENVIRONMENT = "NOMAD_VAR_"


class Variables(NamedTuple):
    """Variable inputs: -var values (`flags`), -var-file paths (`files`), and whether to reject unknown names."""

    flags: dict[str, str]
    files: tuple[str, ...] = ()
    strict: bool = True


def is_hcl(path: str, text: str) -> bool:
    """Return whether a job file is HCL (native or JSON syntax) rather than API JSON or YAML."""
    if path.endswith((".hcl", ".nomad")):
        return True
    if path.endswith((".yaml", ".yml")):
        return False
    return _is_json_form(text) if text.lstrip().startswith("{") else bool(_OPENING.match(text))


def _is_json_form(text: str) -> bool:
    """Detect `{"job": {"web": {...}}}`, which has a job name where API JSON has job fields."""
    if not re.match(r'\s*\{\s*"(?:job|variables?|locals|//)"\s*:', text):
        return False
    try:
        job = json.loads(text).get("job")
    except ValueError, RecursionError:
        return False
    while isinstance(job, list) and job:
        job = job[0]
    return (
        isinstance(job, dict)
        and len(job) == 1
        and isinstance(next(iter(job.values())), (dict, list))
    )


def parse(text: str, path: str, given: Variables) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the job and the submission to store with it. Raises CliError listing all errors."""
    name = "standard input" if path == "-" else path
    files = [NamedText(file, read_job_text(file)) for file in given.files]
    environment = {
        key.removeprefix(_ENVIRONMENT): value
        for key, value in os.environ.items()
        if key.startswith(_ENVIRONMENT)
    }
    entropy = SystemEntropy()
    directory = "" if path == "-" else os.path.dirname(path)
    functions = library(entropy.uuid, entropy.token_bytes, file_functions(directory))
    try:
        job = parse_job(
            NamedText(name, text),
            functions,
            files=files,
            flags=given.flags,
            environment=environment,
            strict=given.strict,
        )
    except HclError as error:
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
    """Return the names of the variables that a job file declares. The file is already known to parse."""
    if text.lstrip().startswith("{"):
        values = [e.value for e in read_json(text).body.entries if e.name.startswith("variable")]
        return {entry.name for part in values if isinstance(part, Part) for entry in part.entries}
    blocks = parse_body(text).blocks
    names = {block.labels[0].text for block in blocks if block.type == "variable"}
    return names.union(*(block.body.attributes for block in blocks if block.type == "variables"))


def run_with(submission: dict[str, Any]) -> list[str]:
    """Return the variable values submitted with a stored job file as comment lines, if there are any."""
    flags: dict[str, str] = submission.get("VariableFlags") or {}
    files = str(submission.get("Variables") or "").splitlines()
    lines = [f"-var {shlex.quote(f'{name}={value}')}" for name, value in sorted(flags.items())]
    comments = (
        ["", "# Submitted with these flags:", *(f"#   {line}" for line in lines)] if lines else []
    )
    if files:
        comments += ["", "# Submitted with this variable file:", *(f"#   {line}" for line in files)]
    return comments
