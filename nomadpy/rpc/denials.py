"""Apply a policy's `deny` for one job's runs, host volume or service to routes that only need a namespace capability. Pure.

A run is also a job, with allocations, evaluations, logs and events, so its rule has to hold on those routes too.
"""

import re
from collections.abc import Callable

from nomadpy.acl.compiled import runs_place, service_place
from nomadpy.acl.missing_permission import denial
from nomadpy.acl.permissions import Rights
from nomadpy.jobspec.children import DISPATCH, PERIODIC, RETRY, is_parent
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.workers import JOB_SUFFIX
from nomadpy.models.scheduling.evaluation import Evaluation

BATCH_TYPES = ("batch", "sysbatch")
_LAUNCH = re.compile(f"{DISPATCH}|{PERIODIC}|{RETRY}|{JOB_SUFFIX}$")


def launcher_of(job_id: str) -> str:
    """Return the job that launched this one, directly or through a dispatched periodic job, or "". It may have been purged."""
    launch = _LAUNCH.search(job_id)
    return job_id[: launch.start()] if launch else ""


def runs_rule_name(row: object) -> str:
    """Return the job whose `runs` rule covers a row of the state, or "" if the row is not part of a run."""
    if isinstance(row, Allocation) and row.job is not None:
        row = row.job
    if isinstance(row, Job):
        if row.parent_id and (launcher := launcher_of(row.id)):
            return launcher
        return row.id if row.type in BATCH_TYPES and not is_parent(row) else ""
    if isinstance(row, Evaluation) and row.type in BATCH_TYPES:
        return launcher_of(row.job_id) or row.job_id
    return launcher_of(getattr(row, "job_id", ""))


def denies_some_runs(rights: Rights) -> bool:
    """Whether the caller has any `runs` rule with `deny`. Most callers have none, and need no further check."""
    return not rights.management and rights.allows("runs:some-denied")


def denies_runs(rights: Rights, namespace: str, job_id: str) -> bool:
    """Whether a `deny` rule covers a job's runs. "" names no job."""
    if not job_id or rights.management:
        return False
    return rights.allows("runs:deny", runs_place(namespace, job_id))


def reject_denied_runs(rights: Rights, namespace: str, job_id: str) -> None:
    """Raise PermissionDeniedError if `denies_runs`."""
    if denies_runs(rights, namespace, job_id):
        raise denial("runs", job_id)


def without_denied_runs(
    rights: Rights, permits: Callable[[object], bool] | None
) -> Callable[[object], bool] | None:
    """Narrow a list's row filter, where None allows every row."""
    if not denies_some_runs(rights):
        return permits

    def permits_row(row: object) -> bool:
        is_denied = denies_runs(rights, getattr(row, "namespace", ""), runs_rule_name(row))
        return not is_denied and (permits is None or permits(row))

    return permits_row


def reject_denied_volume(rights: Rights, name: str) -> None:
    """Raise PermissionDeniedError if a `deny` rule covers a host volume."""
    if not rights.management and rights.allows("host_volume:deny", name):
        raise denial("host_volume", name)


def reject_denied_mounts(rights: Rights, job: Job) -> None:
    """Raise PermissionDeniedError if a `deny` rule covers a host volume that a stored job mounts."""
    for group in job.task_groups or ():
        for volume in (group.volumes or {}).values():
            if volume.type != "csi":
                reject_denied_volume(rights, volume.source)


def reject_denied_service(rights: Rights, namespace: str, name: str) -> None:
    """Raise PermissionDeniedError if a `deny` rule covers a service."""
    if not rights.management and rights.allows("service:deny", service_place(namespace, name)):
        raise denial("service", name)
