"""Offline job validation, covering everything that does not depend on the cluster."""

from typing import Any

from nomadpy.agent.task_checks import check_block
from nomadpy.config.server_options import PRIORITY_CAP
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.validation.job import validate, warnings
from nomadpy.jobspec.validation.limits import size_errors
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import NomadError
from nomadpy.server.workloads.job_admission.unsupported import refused, without_effect


def check_job(job: dict[str, Any], namespace: str = "") -> tuple[list[str], list[str]]:
    """Return errors and warnings. Limits that the server configuration can raise are not enforced."""
    try:
        raw = decode(job, Job, path="Job")
        if too_large := size_errors(raw):
            return too_large, []
        complete = canonicalize(raw, namespace=namespace)
    except NomadError as error:
        return [error.message], []
    return [*validate(complete, max_priority=PRIORITY_CAP), *refused(complete)], [
        *warnings(complete),
        *without_effect(complete, federated=True),
        *findings(raw, Cluster(), [check_block]),
    ]
