"""Writes for jobs and their versions, sources and scaling events.

Statuses and summaries are derived in derive.py. ModifyIndex advances on every write, and JobModifyIndex and Version advance
only when the job's content changes.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.jobspec import releases
from nomadpy.jobspec.dependencies import cycle_error
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.jobs.job import Job, JobSubmission, JobVersionTag, ManualChange
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    ValidationError,
)
from nomadpy.state import schema
from nomadpy.state.derive import recount
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import evals, host_volumes, periodic, port_claims
from nomadpy.state.tables.host_name_quota import host_name_quota_errors

TRACKED_VERSIONS = 6
"""How many of a job's newest untagged versions and source files are kept, in addition to its releases."""

SCALING_EVENTS_KEPT = 20
"""Per group."""


def register(
    tx: Transaction,
    job: Job,
    *,
    submission: JobSubmission | None = None,
    evaluation: Evaluation | None = None,
    enforce_index: int | None = None,
    keep_submission: bool = False,
    manual_change: ManualChange | None = None,
) -> Job:
    """Store a job as a new version unless it is unchanged, and return the stored job.

    enforce_index: the required JobModifyIndex, or 0 if the job must not exist. keep_submission: reuse the previous
    version's source if there is no new one. Raises ConflictError (enforce_index) or ValidationError (unknown namespace
    or node pool).
    """
    key = (job.namespace, job.id)
    existing = tx.job(*key)
    enforce(existing, enforce_index)
    _check_namespace_and_pool(tx, job)
    if clashes := port_claims.enforced_conflicts(tx, job) or host_name_quota_errors(tx, job):
        raise ValidationError("; ".join(clashes))
    cycle = cycle_error(job, tx.job)
    if cycle:
        # Concurrent registrations could not see each other.
        raise ValidationError(cycle[0])
    if existing is not None and same_spec(existing, job):
        stored = msgspec.structs.replace(existing, modify_index=tx.index)
        tx.put(schema.JOBS, key, stored)
    else:
        stored = msgspec.structs.replace(
            job,
            version=0 if existing is None else existing.version + 1,
            create_index=tx.index if existing is None else existing.create_index,
            modify_index=tx.index,
            job_modify_index=tx.index,
            submit_time=tx.now_ns,
            status="pending",
            status_description="",
            stable=False,
            version_tag=None,
            manual_change=manual_change,
        )
        if existing is not None and keep_submission and submission is None:
            submission = tx.job_submission(*key, existing.version)
        tx.put(schema.JOBS, key, stored)
        tx.put(schema.JOB_VERSIONS, (*key, stored.version), stored)
    if submission is not None:
        tx.put(schema.JOB_SUBMISSIONS, (*key, stored.version), submission)
    periodic.registered(tx, stored)
    for hook in tx.schema.hooks.on_job_change:
        hook(tx, *key)
    _forget_old_versions(tx, *key)
    _evaluate(tx, stored, evaluation)
    return stored


def same_spec(stored: Job, proposed: Job) -> bool:
    """Whether two jobs differ only in server-managed fields."""
    return releases.without_bookkeeping(stored) == releases.without_bookkeeping(proposed)


def deregister(
    tx: Transaction,
    namespace: str,
    job_id: str,
    *,
    purge: bool,
    evaluation: Evaluation | None = None,
    manual_change: ManualChange | None = None,
) -> Job:
    """Stop a job, which creates a new version, or purge it. Returns the job's final state. Raises NotFoundError."""
    job = _existing(tx, namespace, job_id)
    if purge:
        remove(tx, namespace, job_id)
        job = msgspec.structs.replace(job, job_modify_index=tx.index, modify_index=tx.index)
        _evaluate(tx, job, evaluation)
        return job
    return register(
        tx,
        msgspec.structs.replace(job, stop=True),
        evaluation=evaluation,
        keep_submission=True,
        manual_change=manual_change,
    )


def remove(tx: Transaction, namespace: str, job_id: str) -> None:
    """Remove a job, if it exists, with its versions, sources, summary, scaling events and claims. Its allocations are kept."""
    for version in tx.job_versions(namespace, job_id):
        tx.delete(schema.JOB_VERSIONS, (namespace, job_id, version.version))
        tx.delete(schema.JOB_SUBMISSIONS, (namespace, job_id, version.version))
    tx.delete(schema.SCALING_EVENTS, (namespace, job_id))
    tx.delete(schema.PERIODIC_LAUNCHES, (namespace, job_id))
    host_volumes.forget_job(tx, namespace, job_id)
    tx.delete(schema.JOBS, (namespace, job_id))
    for hook in tx.schema.hooks.on_job_change:
        hook(tx, namespace, job_id)


def purge_all(tx: Transaction, jobs: Iterable[tuple[str, str]], *, only_dead: bool) -> None:
    """Remove garbage-collected jobs. only_dead: keep any that have since been registered again."""
    for namespace, job_id in jobs:
        job = tx.job(namespace, job_id)
        if not only_dead or job is None or job.status == "dead":
            remove(tx, namespace, job_id)


def set_stability(
    tx: Transaction, namespace: str, job_id: str, version: int, *, stable: bool
) -> None:
    """Set a version's stability. Raises NotFoundError for an unknown job or version."""
    job = tx.job_version(namespace, job_id, version)
    if job is None:
        raise _no_version(namespace, job_id, version)
    if job.stable != stable:
        _update_version(tx, msgspec.structs.replace(job, stable=stable))


def set_tag(
    tx: Transaction, namespace: str, job_id: str, version: int | None, name: str, description: str
) -> JobVersionTag:
    """Tag a version, or the newest if `version` is None. Tagged versions are retained.

    Raises NotFoundError (job or version), or InvalidRequestError if another version has the tag.
    """
    job = _existing(tx, namespace, job_id)
    number = job.version if version is None else version
    target = tx.job_version(namespace, job_id, number)
    if target is None:
        raise NotFoundError(f'job "{job_id}" version {number} not found')
    for other in tx.job_versions(namespace, job_id):
        has_tag = other.version_tag is not None and other.version_tag.name == name
        if has_tag and other.version != number:
            raise InvalidRequestError(
                f'tag "{name}" already exists on a different version of job "{job_id}"'
            )
    tag = JobVersionTag(name=name, description=description, tagged_time=tx.now_ns)
    _update_version(tx, msgspec.structs.replace(target, version_tag=tag))
    return tag


def unset_tag(tx: Transaction, namespace: str, job_id: str, name: str) -> None:
    """Remove a tag. Raises NotFoundError when no version has it."""
    for job in tx.job_versions(namespace, job_id):
        if job.version_tag is not None and job.version_tag.name == name:
            _update_version(tx, msgspec.structs.replace(job, version_tag=None))
            _forget_old_versions(tx, namespace, job_id)
            return
    raise NotFoundError(f'tag "{name}" not found on job "{job_id}"')


def scale(
    tx: Transaction,
    namespace: str,
    job_id: str,
    *,
    group: str,
    job: Job | None,
    event: ScalingEvent,
    evaluation: Evaluation | None = None,
    enforce_index: int | None = None,
    manual_change: ManualChange | None = None,
) -> Job:
    """Record a scaling event of a group, and store the scaled job when there is one; return the job as stored.

    Raises NotFoundError, ConflictError (enforce_index), InvalidRequestError (no such group).
    """
    existing = _existing(tx, namespace, job_id)
    if group and all(known.name != group for known in existing.task_groups or []):
        raise InvalidRequestError(
            f'task group "{group}" specified for scaling does not exist in job'
        )
    enforce(existing, enforce_index)
    if job is None:
        _evaluate(tx, existing, evaluation)
    else:
        existing = register(
            tx, job, evaluation=evaluation, keep_submission=True, manual_change=manual_change
        )
    event = msgspec.structs.replace(
        event,
        create_index=tx.index,
        time=event.time or tx.now_ns,
        eval_id=event.eval_id if evaluation is None else evaluation.id,
    )
    events = dict(tx.scaling_events(namespace, job_id))
    events[group] = [event, *events.get(group, [])][:SCALING_EVENTS_KEPT]
    tx.put(schema.SCALING_EVENTS, (namespace, job_id), events)
    return existing


def reconcile_summaries(tx: Transaction) -> None:
    """Rebuild every summary. Queued counts are kept, because only evaluations know them."""
    for job in list(tx.jobs()):
        key = (job.namespace, job.id)
        old = tx.job_summary(*key)
        known = {} if old is None else old.summary or {}
        fresh = recount(tx, job, {name: group.queued for name, group in known.items()})
        if old is None or (old.summary, old.children) != (fresh.summary, fresh.children):
            tx.put(schema.JOB_SUMMARIES, key, fresh)


def _existing(tx: Transaction, namespace: str, job_id: str) -> Job:
    job = tx.job(namespace, job_id)
    if job is None:
        raise NotFoundError("job not found")
    return job


def _no_version(namespace: str, job_id: str, version: int) -> NotFoundError:
    return NotFoundError(
        f'job "{job_id}" in namespace "{namespace}" at version {version} not found',
        subcode="no-version",
        status=500,
    )


def enforce(existing: Job | None, index: int | None) -> None:
    """Raise ConflictError unless the job has this JobModifyIndex. 0 means that it must not exist, and None skips the check."""
    if index is None or (existing is None and not index):
        return
    if existing is None:
        problem = "job does not exist"
    elif index == 0:
        problem = "job already exists"
    elif index != existing.job_modify_index:
        problem = f"job exists with conflicting job modify index: {existing.job_modify_index}"
    else:
        return
    raise ConflictError(
        f"Enforcing job modify index {index}: {problem}", status=500, subcode="stale-index"
    )


def _check_namespace_and_pool(tx: Transaction, job: Job) -> None:
    if tx.namespace(job.namespace) is None:
        raise ValidationError(f'job "{job.id}" is in nonexistent namespace "{job.namespace}"')
    if tx.node_pool(job.node_pool) is None:
        raise ValidationError(f'job "{job.id}" is in nonexistent node pool "{job.node_pool}"')


def _evaluate(tx: Transaction, job: Job, evaluation: Evaluation | None) -> None:
    if evaluation is not None:
        # The proposer could not know the index that the job would get.
        evaluation = msgspec.structs.replace(evaluation, job_modify_index=job.job_modify_index)
        evals.upsert(tx, [evaluation])


def _update_version(tx: Transaction, version: Job) -> None:
    """Update a version's metadata, and the job itself if that is its current version."""
    key = (version.namespace, version.id)
    version = msgspec.structs.replace(version, modify_index=tx.index)
    current = tx.job(*key)
    if current is not None and current.version == version.version:
        # The job's status changes independently of its version row.
        version = msgspec.structs.replace(version, status=current.status)
        tx.put(schema.JOBS, key, version)
    tx.put(schema.JOB_VERSIONS, (*key, version.version), version)


def _forget_old_versions(tx: Transaction, namespace: str, job_id: str) -> None:
    versions = tx.job_versions(namespace, job_id)
    if len(versions) <= TRACKED_VERSIONS:
        return
    keeps_releases = tx.log_format() >= releases.SINCE_FORMAT
    released = releases.retained_versions(versions) if keeps_releases else set()
    untagged = [job for job in versions if job.version_tag is None]
    kept = untagged[:TRACKED_VERSIONS]
    old = untagged[TRACKED_VERSIONS:]
    stable = next((job for job in untagged if job.stable), None)
    if old and stable is not None and stable in old:
        # Keep the rollback target, even if newer versions that never became stable would displace it.
        old.remove(stable)
        old.append(kept.pop())
    for job in old:
        if job.version in released:
            continue
        tx.delete(schema.JOB_VERSIONS, (namespace, job_id, job.version))
        tx.delete(schema.JOB_SUBMISSIONS, (namespace, job_id, job.version))
    texts = [
        job.version
        for job in versions
        if tx.job_submission(namespace, job_id, job.version) is not None
    ]
    for number in texts[TRACKED_VERSIONS:]:
        if number not in released:
            tx.delete(schema.JOB_SUBMISSIONS, (namespace, job_id, number))
