"""Plan and apply a directory's job files. Functions take a client for the job's namespace, and raise CliError."""

import hashlib
import re
from collections.abc import Mapping

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.jobs import deregister, job_document, read_health
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view, views
from nomadpy.directory.changes import Change, FieldChange
from nomadpy.directory.files import Declaration
from nomadpy.directory.kinds import Key
from nomadpy.local.job_check import check_job
from nomadpy.models.cluster.directory import HIDDEN, StoredObject
from nomadpy.models.job_owner import owning_database, owning_stack
from nomadpy.models.jobs.diff import JobDiff
from nomadpy.models.jobs.health import BLOCKED, UNHEALTHY, JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.models.replies import JobPlanResponse, JobRegisterResponse
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.stacks.reporting.diff_summary import changed_fields
from nomadpy.stacks.requests import job_versions

DEFERRED = "the servers check it after the changes above"
_PUBLIC = re.compile(r"Count|Stop|Priority|Type|NodePool|Driver|Config\.image|Resources\.\w+")
"""The fields whose values a plan shows. Many of the others can hold a secret."""


def _current(client: Client, key: Key) -> Job | None:
    document = job_document(client, key.label)
    return view(Job, document) if document else None


def submitted_index(client: Client, job: Job) -> int:
    """Return a job's modify index, ignoring the versions that the servers created because one of its secrets changed.

    The same plan may have changed that secret.
    """
    if not _is_redeployment(job):
        return job.job_modify_index
    versions = views(Job, job_versions(client, job.namespace, job.id))
    return next((row.job_modify_index for row in versions if not _is_redeployment(row)), 1)


def _is_redeployment(job: Job) -> bool:
    groups = job.task_groups or ()
    return bool(job.version) and any(group.inputs_version == job.version for group in groups)


def plan_job(client: Client, row: Declaration, *, may_defer: bool) -> Change:
    """Return the change for a job file. may_defer: an earlier change of the plan may be what the job needs."""
    key, job = row.key, row.spec["Job"]
    if errors := check_job(job)[0]:
        raise CliError("; ".join(errors))
    current = _current(client, key)
    if current and (owning_stack(current) or owning_database(current)):
        raise CliError("a stack or a database has a job with this name")
    digest = hashlib.sha256(msgspec.json.encode(row.spec, order="sorted")).hexdigest()
    change = Change(
        kind=key.kind,
        name=key.name,
        action="update" if current else "create",
        version=f"{submitted_index(client, current) if current else 0} {digest}",
    )
    body = {"Job": job, "Diff": True}
    try:
        response = client.put(f"/v1/job/{escaped(key.label)}/plan", body, doing="planning the job")
    except ApiError as error:
        if may_defer and error.code != 403 and not error.is_temporary:
            return msgspec.structs.replace(change, notes=(DEFERRED,))
        raise
    diff = view(JobPlanResponse, response).diff or JobDiff()
    if current is None:
        return change
    if diff.type == "None":
        unchanged = Change(kind=key.kind, name=key.name, action="unchanged")
        return with_health(client, unchanged, {key.label: read_health(client, key.label)})
    fields = []
    for owner, path, field in changed_fields(diff):
        old, new = field.old, field.new
        if not _PUBLIC.fullmatch(path):
            old, new = old and HIDDEN, new and HIDDEN
        fields.append(FieldChange(owner + path, old or None, new or None))
    return msgspec.structs.replace(change, fields=tuple(dict.fromkeys(fields)))


def with_health(client: Client, change: Change, healths: Mapping[str, JobHealth | None]) -> Change:
    """Note the jobs of an unchanged object that do not work, so that a repeated run cannot hide a failed one."""
    for job_id, health in healths.items():
        if health and health.state in UNHEALTHY:
            latest = view(Deployment, find(client, f"/v1/job/{escaped(job_id)}/deployment") or {})
            change = msgspec.structs.replace(
                change,
                notes=(*change.notes, f"{job_id} is {health.state}: {health.reason}"),
                has_failed=change.has_failed
                or health.state == BLOCKED
                or latest.status == "failed",
            )
    return change


def register_job(client: Client, change: Change, row: Declaration) -> JobRegisterResponse:
    """Submit a job, unless it has changed since the plan."""
    current = _current(client, row.key)
    if str(submitted_index(client, current) if current else 0) != change.version.partition(" ")[0]:
        raise CliError(f'Job "{change.name}" has changed since the plan.')
    index = current.job_modify_index if current else 0
    body = row.spec | {"EnforceIndex": True, "JobModifyIndex": index}
    response = client.put("/v1/jobs", body, doing=f'submitting job "{row.key.name}"')
    registered = view(JobRegisterResponse, response)
    if registered.warnings:
        client.warn(registered.warnings)
    return registered


def stored_job(client: Client, key: Key) -> StoredObject | None:
    """Describe a job for pruning, unless it is gone or stopped."""
    job = _current(client, key)
    if job is None or job.stop or owning_stack(job) or owning_database(job):
        return None
    keeps_data = any(
        group.ephemeral_disk and (group.ephemeral_disk.sticky or group.ephemeral_disk.migrate)
        for group in job.task_groups or ()
    )
    return StoredObject(
        kind=key.kind,
        name=key.name,
        spec={},
        identity=str(job.create_index),
        modify_index=job.job_modify_index,
        keep_reason="stopping it would lose the data on its sticky disk" if keeps_data else "",
    )


def identity_of(client: Client, key: Key) -> str | None:
    """Return the identity of a job that exists, even if it is stopped."""
    job = _current(client, key)
    return None if job is None else str(job.create_index)


def stop_job(client: Client, change: Change) -> None:
    """Stop a job. Its volumes, variables and history remain."""
    job = _current(client, change.key)
    if job is None or str(job.job_modify_index) != change.version:
        raise CliError(f'Job "{change.name}" has changed since the plan.')
    deregister(client, change.key.label)
