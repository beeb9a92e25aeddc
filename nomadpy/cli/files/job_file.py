"""Reads an HCL, JSON, or YAML job from a file or stdin and converts it to the API format."""

import json
from typing import Any, NamedTuple
lazy import base64

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.core.output import warn
from nomadpy.jobspec.validation.error_list import format_warnings
from nomadpy.local.hcl_job import Variables
from nomadpy.local.job_file import add_locations, read_job
lazy from nomadpy.local.job_check import check_job


class JobFile(NamedTuple):
    """A parsed job file: the job in wire case, the submission stored with its version, and the path ("-" for stdin)."""

    job: dict[str, Any]
    submission: dict[str, Any]
    path: str = "-"

    def annotate(self, text: str) -> str:
        """Add the file name and line number to each item in a list of warnings or errors."""
        return add_locations(text, self.path, self.submission)

    def show_warnings(self, text: str | None) -> None:
        """Print the `Warnings` of a response, if there are any."""
        if text:
            warn(f"Job Warnings:\n{self.annotate(text)}\n")

    def rejected(self, error: ApiError) -> CliError:
        """Build the error for a job that the servers rejected. The response omits warnings, so compute them locally."""
        if " occurred:\n" not in error.body:
            return error
        self.show_warnings(format_warnings(check_job(self.job)[1]))
        return CliError(self.annotate(str(error)), status=error.status)


def read(path: str, variables: Variables | None = None) -> JobFile:
    """Read a job file, applying `variables` if it is HCL. Raises CliError."""
    return JobFile(*read_job(path, variables, warn), path)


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

    def encode(value: object) -> str:
        if isinstance(value, bytes):
            return base64.b64encode(value).decode()
        raise TypeError(type(value).__name__)

    return json.dumps({"Job": job}, indent=4, default=encode, ensure_ascii=False)
