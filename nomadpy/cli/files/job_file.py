"""Read a job file (HCL, JSON or YAML, a path or `-`) into what the API takes."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from nomadpy.cli.client import Client
from nomadpy.cli.errors import CliError
from nomadpy.cli.files import hcl_job
from nomadpy.cli.files.hcl_job import Variables
from nomadpy.cli.files.text_input import read_job_text
from nomadpy.errors import NomadError


class JobFile(NamedTuple):
    """job: in wire case. submission: what is stored with the version."""

    job: dict[str, Any]
    submission: dict[str, Any]


def read(path: str, variables: Variables | None = None) -> JobFile:
    """variables: for a file in HCL. Raises CliError naming the file and what is wrong with it."""
    text = read_job_text(path)
    if hcl_job.is_hcl(path, text):
        return _checked(*hcl_job.parse(text, path, variables or Variables({})), path)
    if variables and (variables.flags or variables.files):
        raise CliError("Error getting job struct: only job files in HCL have variables")
    # Only commands with a job file pay for these.
    from nomadpy.cli.files.driver_fields import schema_of
    from nomadpy.jobspec.parse import parse

    name = "standard input" if path == "-" else path
    try:
        job = parse(text, name=name, schemas=schema_of)
    except NomadError as error:
        said = error.message if name in error.message else f"{name}: {error.message}"
        raise CliError(f"Error getting job struct: {said}") from error
    if not job.get("ID"):
        raise CliError(
            f'Error getting job struct: {name} names no job: "ID" is missing.\n'
            'The smallest job has "ID", "Type", "Datacenters" and "TaskGroups".'
        )
    stored = "json" if text.lstrip().startswith("{") else "yaml"
    return _checked(job, {"Source": text, "Format": stored}, path)


def _checked(job: dict[str, Any], submission: dict[str, Any], path: str) -> JobFile:
    """Check what the drivers would refuse."""
    from nomadpy.cli.files.driver_fields import config_faults

    if faults := config_faults(job):
        name = "standard input" if path == "-" else path
        raise CliError(f"Error getting job struct: {name}: " + "\n".join(faults))
    return JobFile(job, submission)


def place(job: dict[str, Any], namespace: str, region: str) -> dict[str, str]:
    """The query for a job's write: what the user chose, else what the job says."""
    query = {"namespace": namespace or str(job.get("Namespace") or "")}
    if region:
        query["region"] = region
    return {key: value for key, value in query.items() if value}


def ask_its_region(client: Client, job: dict[str, Any], answer: dict[str, Any]) -> None:
    """Send further requests to the region that answered a write of the job."""
    named = "" if job.get("Region") == "global" else job.get("Region")
    region = answer.get("Region") or client.settings.region or named or ""
    client.settings = client.settings._replace(region=region)


def as_json(job: dict[str, Any]) -> str:
    """A job as the API's JSON, for -output."""
    import base64

    def encode(value: object) -> str:
        if isinstance(value, bytes):
            return base64.b64encode(value).decode()
        raise TypeError(type(value).__name__)

    return json.dumps({"Job": job}, indent=4, default=encode, ensure_ascii=False)
