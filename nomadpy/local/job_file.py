"""Read an HCL, JSON or YAML job from a file or stdin, and convert it to the API format."""

from collections.abc import Callable
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.jobspec.validation.error_list import format_errors, format_warnings
from nomadpy.local import hcl_job
from nomadpy.local.hcl_job import Variables
from nomadpy.local.text_input import read_job_text
from nomadpy.runtime.errors import NomadError

Parsed = tuple[dict[str, Any], dict[str, Any]]
"""The job in wire case, and the submission to store with it."""


def read_job(path: str, variables: Variables | None, warn: Callable[[str], None]) -> Parsed:
    """Read a job file, and check what its drivers would reject. Raises CliError with the file name and the problem."""
    from nomadpy.local.driver_fields import config_errors

    job, submission = _parse(path, variables)
    if problems := config_errors(job):
        from nomadpy.local.job_check import check_job

        errors, notes = check_job(job)
        if text := format_warnings([note for note in notes if note not in problems]):
            warn(f"Job Warnings:\n{add_locations(text, path, submission)}\n")
        listed = format_errors([*problems, *errors])
        raise CliError(add_locations(f"Error getting job struct: {listed}", path, submission))
    return job, submission


def add_locations(text: str, path: str, submission: dict[str, Any]) -> str:
    """Add the file name and line number to each item in a list of warnings or errors."""
    from nomadpy.local.job_lines import JobLines
    from nomadpy.runtime.error_text import flatten_errors

    text = flatten_errors(text, keep_bullets=True)
    name = "standard input" if path == "-" else path
    return JobLines(name, submission["Source"], submission["Format"]).annotate(text)


def _parse(path: str, variables: Variables | None) -> Parsed:
    text = read_job_text(path)
    if hcl_job.is_hcl(path, text):
        return hcl_job.parse(text, path, variables or Variables({}))
    if variables and (variables.flags or variables.files):
        raise CliError("Error getting job struct: variables are supported only in HCL job files")
    # Imported here so that only commands that read a job file pay the cost.
    from nomadpy.agent.task_checks import schema_of
    from nomadpy.jobspec.parsing.parse import parse

    name = "standard input" if path == "-" else path
    try:
        job = parse(text, name=name, schemas=schema_of)
    except NomadError as error:
        message = error.message if name in error.message else f"{name}: {error.message}"
        raise CliError(f"Error getting job struct: {message}") from error
    if not job.get("ID"):
        raise CliError(
            f'Error getting job struct: {name} does not define a job: "ID" is missing.\n'
            'A minimal job has "ID", "Type", "Datacenters", and "TaskGroups".'
        )
    stored = "json" if text.lstrip().startswith("{") else "yaml"
    return job, {"Source": text, "Format": stored}
