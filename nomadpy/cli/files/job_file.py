"""Reads an HCL, JSON, or YAML job from a file or stdin and converts it to the API format."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.core.output import warn
from nomadpy.cli.files import hcl_job
from nomadpy.cli.files.hcl_job import Variables
from nomadpy.cli.files.text_input import read_job_text
from nomadpy.jobspec.validation.error_list import format_errors, format_warnings
from nomadpy.runtime.errors import NomadError


class JobFile(NamedTuple):
    """A parsed job file: the job in wire case, the submission stored with its version, and the path ("-" for stdin)."""

    job: dict[str, Any]
    submission: dict[str, Any]
    path: str = "-"

    def annotate(self, text: str) -> str:
        """Add the file name and line number to each item in a list of warnings or errors."""
        from nomadpy.cli.files.job_lines import JobLines
        from nomadpy.runtime._error_text import flatten_errors

        text = flatten_errors(text, keep_bullets=True)
        name = "standard input" if self.path == "-" else self.path
        return JobLines(name, self.submission["Source"], self.submission["Format"]).annotate(text)

    def show_warnings(self, text: str | None) -> None:
        """Print the `Warnings` of a response, if there are any."""
        if text:
            warn(f"Job Warnings:\n{self.annotate(text)}\n")

    def rejected(self, error: ApiError) -> CliError:
        """Build the error for a job that the servers rejected. The response omits warnings, so compute them locally."""
        if " occurred:\n" not in error.body:
            return error
        from nomadpy.cli.files.job_check import check_job

        self.show_warnings(format_warnings(check_job(self.job)[1]))
        return CliError(self.annotate(str(error)), status=error.status)


def read(path: str, variables: Variables | None = None) -> JobFile:
    """Read a job file, applying `variables` if it is HCL. Raises CliError with the file name and the problem."""
    text = read_job_text(path)
    if hcl_job.is_hcl(path, text):
        return _checked(*hcl_job.parse(text, path, variables or Variables({})), path)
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
    return _checked(job, {"Source": text, "Format": stored}, path)


def _checked(job: dict[str, Any], submission: dict[str, Any], path: str) -> JobFile:
    """Check for configuration that the drivers would reject."""
    from nomadpy.cli.files.driver_fields import config_errors

    file = JobFile(job, submission, path)
    if problems := config_errors(job):
        from nomadpy.cli.files.job_check import check_job

        errors, notes = check_job(job)
        file.show_warnings(format_warnings([note for note in notes if note not in problems]))
        listed = format_errors([*problems, *errors])
        raise CliError(file.annotate(f"Error getting job struct: {listed}"))
    return file


def place(job: dict[str, Any], namespace: str, region: str) -> dict[str, str]:
    """Return the query parameters for writing a job. The user's settings override the job file's."""
    query = {"namespace": namespace or str(job.get("Namespace") or "")}
    if region:
        query["region"] = region
    return {key: value for key, value in query.items() if value}


def ask_its_region(client: Client, job: dict[str, Any], answer: dict[str, Any]) -> None:
    """Send subsequent requests to the region that handled the job write."""
    job_region = "" if job.get("Region") == "global" else job.get("Region")
    region = answer.get("Region") or client.settings.region or job_region or ""
    client.settings = client.settings._replace(region=region)


def as_json(job: dict[str, Any]) -> str:
    """Return a job as API JSON, for -output."""
    import base64

    def encode(value: object) -> str:
        if isinstance(value, bytes):
            return base64.b64encode(value).decode()
        raise TypeError(type(value).__name__)

    return json.dumps({"Job": job}, indent=4, default=encode, ensure_ascii=False)
