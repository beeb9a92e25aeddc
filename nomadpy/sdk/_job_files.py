"""Load and validate jobs without a cluster."""

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import NomadError, ValidationError
from nomadpy.sdk._errors import warn
lazy from nomadpy.jobspec.canonical.canonicalize import canonicalize
lazy from nomadpy.jobspec.parsing.decode import decode
lazy from nomadpy.jobspec.validation.error_list import format_errors
lazy from nomadpy.local import hcl_job, job_file
lazy from nomadpy.local.driver_fields import config_errors
lazy from nomadpy.local.job_check import check_job


def load_job(
    path: str | os.PathLike[str],
    *,
    variables: Mapping[str, object] | None = None,
    var_files: Sequence[str | os.PathLike[str]] = (),
) -> Job:
    """Read an HCL, JSON or YAML job file, as `nomadpy job run` does. Raises ValidationError."""
    flags = {name: flag_value(value) for name, value in (variables or {}).items()}
    inputs = hcl_job.Variables(flags, tuple(os.fspath(file) for file in var_files))
    try:
        written = decode(job_file.read_job(os.fspath(path), inputs, warn)[0], Job, path="Job")
        complete = msgspec.to_builtins(canonicalize(written))
    except (CliError, NomadError) as error:
        raise ValidationError(str(error).removeprefix("Error getting job struct: ")) from None
    _unset_cluster_defaults(complete, written)
    return msgspec.convert(complete, Job)


def flag_value(value: object) -> str:
    if isinstance(value, str):
        return value
    # Other values are parsed as HCL expressions, whose strings are templates.
    return json.dumps(value, ensure_ascii=False).replace("${", "$${").replace("%{", "%%{")


def _unset_cluster_defaults(complete: dict[str, Any], written: dict[str, Any]) -> None:
    """Leave it to the servers to fill in what depends on the namespace or on their configuration."""
    for key in ("Region", "Namespace", "NodePool", "Provider"):
        if key in complete and not written.get(key):
            del complete[key]
    # Implicit constraints follow from the service providers, and scaling targets name the namespace.
    complete["Constraints"] = written.get("Constraints")
    for policy in (complete.get("Scaling"), *(complete.get("ScalingPolicies") or ())):
        if policy:
            policy["Target"] = None
    for key in ("TaskGroups", "Tasks", "Services"):
        for blocks in zip(complete.get(key) or (), written.get(key) or (), strict=False):
            _unset_cluster_defaults(*blocks)


def validate(job: Job) -> list[str]:
    """Return a job's warnings. Raises ValidationError with all errors, including those in driver options."""
    if not isinstance(job, Job):
        raise ValidationError(
            f"Expected a Job, not a {type(job).__name__}. Use sdk.job() or sdk.load_job()."
        )
    try:
        fields = msgspec.json.decode(msgspec.json.encode(job))
        msgspec.convert(fields, Job)
    except (TypeError, msgspec.ValidationError) as error:
        raise ValidationError(f'Job "{job.id}" is invalid: {error}') from None
    errors, warnings = check_job(fields)
    if errors := [*config_errors(fields), *errors]:
        raise ValidationError(f'Job "{job.id}" is invalid: {format_errors(errors).rstrip()}')
    return warnings
