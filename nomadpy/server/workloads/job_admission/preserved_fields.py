"""Carry scaled counts, and optionally resources, over from the previous job version during
registration.
"""

from typing import Any

import msgspec

from nomadpy.jobspec.multiregion import given_back
from nomadpy.models.calls import JobWrite
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.jobs.task import Task
from nomadpy.scheduler.scaling.registered_counts import Counted, Wishes, settle
from nomadpy.server.workloads.job_admission.database_edits import undone_changes
from nomadpy.state.engine.snapshot import Snapshot


def with_preserved_fields(job: Job, request: JobWrite, snapshot: Snapshot) -> Counted:
    """Return the job to register, with notes about its counts and about other changes that it undoes."""
    present = snapshot.job(job.namespace, job.id)
    # The counts of a failover are not preserved.
    present = present and given_back(present)
    if present is not None and request.preserve_resources:
        job = _with_resources(job, present)
    wishes = Wishes(
        preserve=request.preserve_counts,
        given=_with_count(request.job),
        from_file=request.submission is not None,
    )
    events = snapshot.scaling_events(job.namespace, job.id)
    counted = settle(job, present, wishes, events=events)
    # The `postgres` commands edit the current version, so they enforce its index and send no file.
    is_edit = request.enforce_index is not None and request.submission is None
    if present and owning_database(present) is not None and not is_edit:
        lost = [*counted.lost, *undone_changes(present, counted.job)]
        return msgspec.structs.replace(counted, lost=lost)
    return counted


def reverted(earlier: Job, present: Job, snapshot: Snapshot) -> Job:
    """Return an earlier version for registration, with its job file's count instead of its scaled count."""
    groups = [
        msgspec.structs.replace(group, count=policy.file_count)
        if (policy := group.scaling) and policy.enabled and policy.file_count is not None
        else group
        for group in earlier.task_groups or []
    ]
    wishes = Wishes(given={group.name for group in groups}, from_file=True)
    events = snapshot.scaling_events(present.namespace, present.id)
    earlier = msgspec.structs.replace(earlier, task_groups=groups)
    return settle(earlier, present, wishes, events=events).job


def _with_count(raw: dict[str, Any]) -> set[str]:
    groups = raw.get("TaskGroups") or []
    return {str(group.get("Name")) for group in groups if group.get("Count") is not None}


def _with_resources(job: Job, present: Job) -> Job:
    """Return the job with each task's current resources, matched by name. `resize` is not a resource, so it can change."""
    resources = {
        (group.name, task.name): task.resources
        for group in present.task_groups or []
        for task in group.tasks or []
    }
    groups = [
        msgspec.structs.replace(
            group,
            tasks=[
                _resourced(task, resources.get((group.name, task.name)))
                for task in group.tasks or []
            ],
        )
        for group in job.task_groups or []
    ]
    return msgspec.structs.replace(job, task_groups=groups)


def _resourced(task: Task, current: Resources | None) -> Task:
    if current is None or task.resources is None:
        return task
    kept = msgspec.structs.replace(current, resize=task.resources.resize)
    return msgspec.structs.replace(task, resources=kept)
