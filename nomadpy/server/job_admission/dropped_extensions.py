"""Notice a job that was read and written back by a client that does not know our extensions, as `nomad job start` does."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nomadpy.models.jobs.job import Job


def dropped_extension_warnings(
    stored: Job | None, submitted: Mapping[str, Any], job: Job
) -> list[str]:
    """Return a warning if a copy of the stored job has none of its extension blocks.

    submitted: `job` as it was sent. Only a copy has the stored job's index, so edits to a job file get no warning.
    """
    if stored is None or submitted.get("JobModifyIndex") != stored.job_modify_index:
        return []
    if _blocks(job) or not (dropped := _blocks(stored)):
        return []
    return [
        f"this version removes the job's {' and '.join(dropped)} blocks, which Nomad's CLI and SDKs drop. "
        f"To restore them, run: nomadpy job revert -namespace={job.namespace} {job.id} {stored.version}"
    ]


def _blocks(job: Job) -> list[str]:
    groups = job.task_groups or []
    services = [service for group in groups for service in group.services or ()]
    services += [
        service for group in groups for task in group.tasks or () for service in task.services or ()
    ]
    present = {
        "network_policy": job.network_policy,
        "depends_on": job.depends_on or any(group.depends_on for group in groups),
        "availability": any(group.availability for group in groups),
        "ingress": any(service.ingress for service in services),
        "proxy": any(service.proxy for service in services),
        "failover": job.multiregion and job.multiregion.failover,
    }
    return [name for name, block in present.items() if block]
