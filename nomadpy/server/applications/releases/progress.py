"""Read how far one job of a release has come, from its deployments and allocations. Pure."""

from collections.abc import Callable
from typing import Literal, NamedTuple

from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.dependencies import BATCH_TYPES, HEALTHY
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.sizes import pending_resize
from nomadpy.models.allocations.task_failure import awaits_volume_choice, last_failure
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Dependency, Job
from nomadpy.models.jobs.workers import JOB_SUFFIX, workers_of
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.stacks.history import job_digest
from nomadpy.models.stacks.release import ServiceRollout, StackRelease
from nomadpy.models.stacks.verdict import (
    MAX_RESTARTS,
    RECOVERY_S,
    SETTLE_S,
    VOLUME_CHOICE_S,
    restarts_of,
)
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.dependencies import Dependencies
from nomadpy.server.applications.releases.judging.verdicts import Judgment
from nomadpy.server.workloads.deployments.progress import is_healthy
from nomadpy.server.workloads.deployments.replaced_secrets import ReadVariable
from nomadpy.state.engine.snapshot import Snapshot

_OLD_MIGRATION_RESTARTS = 2
"""After this many, a rollback stops waiting for a migration that would be retried indefinitely."""


class Observed(NamedTuple):
    """Everything that decides a release's next step."""

    state: Snapshot
    now_ns: int
    health: Callable[[Job], JobHealth]
    read_variable: ReadVariable
    judgment: Judgment = Judgment()
    is_reported: bool = False
    """During verification, whether the nodes have reported every exit that they know about."""


class Progress(NamedTuple):
    """The state of a registered job. reason: why it failed."""

    state: Literal["started", "ready", "failed"]
    reason: str = ""


_STARTED = Progress("started")
_READY = Progress("ready")


def progress_of(release: StackRelease, step: ServiceRollout, observed: Observed) -> Progress:
    """Return a started job's progress."""
    state = observed.state
    job = state.job(release.namespace, step.job_id)
    if job is None:
        return Progress("failed", "it was removed")
    if failed := failed_deployment(state, job, step):
        return Progress("failed", _why_failed(state, failed))
    if is_parent(job):
        return _workers_progress(job, observed) if workers_of(job) else _READY
    health = observed.health(job)
    if scheduling := _scheduling(state, job, step, health):
        return scheduling
    if health.state == states.STOPPED:
        return _READY
    deployment = state.latest_deployment(job.namespace, job.id)
    if deployment and deployment.job_create_index == job.create_index:
        if deployment.status in DEPLOYMENT_ACTIVE:
            return _STARTED
        is_current = deployment.job_version == job.version
        if is_current and deployment.status == "failed" and runs_other_version(state, job):
            return Progress("failed", _why_failed(state, deployment))
    if job.type == "service" and runs_other_version(state, job):
        return _STARTED
    if deployment and deployment.status == "successful" and deployment.modify_index > step.index:
        return _READY
    return _without_deployment(release, step, job, observed)


def failed_deployment(state: Snapshot, job: Job, step: ServiceRollout) -> Deployment | None:
    """Return a deployment of this step that has failed. It may already have reverted the job."""
    for deployment in state.deployments_by_job(job.namespace, job.id):
        is_ours = deployment.job_spec_modify_index >= step.job_modify_index
        if is_ours and deployment.status == "failed" and deployment.modify_index > step.index:
            return deployment
    return None


def is_replaced(state: Snapshot, release: StackRelease, step: ServiceRollout) -> bool:
    """Whether another command has edited, stopped or removed a job. Scaling it does not count."""
    job = state.job(release.namespace, step.job_id)
    if job is None:
        return bool(step.job_modify_index)
    if job.job_modify_index == step.job_modify_index:
        return False
    # `up` stops a finished batch job in order to run it again.
    if job.stop and job.type not in BATCH_TYPES:
        return True
    if step.state == "waiting" or failed_deployment(state, job, step):
        return False
    # An upgrade can add fields to stored jobs, which changes their digests.
    versions = state.job_versions(job.namespace, job.id)
    submitted = (old for old in versions if old.job_modify_index == step.job_modify_index)
    return job_digest(job) not in (step.digest, *map(job_digest, submitted))


def current_allocations(state: Snapshot, job: Job) -> list[Allocation]:
    """Return the allocations that a job has not stopped or replaced."""
    return [
        alloc
        for alloc in state.allocs_by_job(job.namespace, job.id)
        if alloc.desired_status == "run" and not alloc.next_allocation
        if alloc.job and alloc.job.create_index == job.create_index
    ]


def runs_other_version(state: Snapshot, job: Job) -> bool:
    """Whether an allocation still runs a specification other than the job's."""
    versions = {
        alloc.job.version: alloc.job
        for alloc in current_allocations(state, job)
        if alloc.job and alloc.job.version != job.version
        if alloc.client_status in ("pending", "running")
    }
    return any(job_digest(version) != job_digest(job) for version in versions.values())


def is_serving(state: Snapshot, namespace: str, job_id: str) -> bool:
    """Whether a job has a healthy instance, of any version."""
    dependency = Dependency(job=job_id, condition=HEALTHY)
    return Dependencies(state).standing(Job(namespace=namespace), dependency).state == "holds"


def _scheduling(
    state: Snapshot, job: Job, step: ServiceRollout, health: JobHealth
) -> Progress | None:
    """Return None once the scheduler has nothing left to place."""
    evaluations = state.evals_by_job(job.namespace, job.id)
    works = health.has_healthy_tasks or health.state in (states.SUCCEEDED, states.STOPPED)
    for evaluation in evaluations:
        is_queued = evaluation.status == "pending" and evaluation.wait_until == ZERO_TIME
        if is_queued or (evaluation.status == "blocked" and not works):
            return _STARTED
    finished = (row for row in evaluations if row.status in ("complete", "failed"))
    last = max(finished, key=lambda row: (row.modify_index, row.id), default=None)
    will_retry = any(row.status == "pending" for row in evaluations)
    if last and last.status == "failed" and last.modify_index > step.index and not will_retry:
        return Progress("failed", last.status_description)
    return None


def _workers_progress(job: Job, observed: Observed) -> Progress:
    """Wait until a worker of this version responds, unless the job needs none now."""
    health = observed.health(job)
    if health.running or not health.desired or health.state == states.STOPPED:
        return _READY
    for alloc in observed.state.allocs_by_job(job.namespace, job.id + JOB_SUFFIX):
        settings = workers_of(alloc.job)
        is_current = settings is not None and settings.parent_index >= job.job_modify_index
        is_new = alloc.create_index > job.job_modify_index
        if is_current and is_new and (restarts_of(alloc) >= MAX_RESTARTS or _has_failed(alloc)):
            return Progress("failed", health.reason or "a worker has failed")
    return _STARTED


def _without_deployment(
    release: StackRelease, step: ServiceRollout, job: Job, observed: Observed
) -> Progress:
    """Wait until a migration has finished, and until other new tasks have stayed up for a moment."""
    allocs = current_allocations(observed.state, job)
    newest = max((alloc.job.version for alloc in allocs if alloc.job), default=0)
    allocs = [alloc for alloc in allocs if alloc.job and alloc.job.version == newest]
    new = [alloc for alloc in allocs if alloc.create_index > step.index]
    restarts = max(map(restarts_of, new), default=0)
    is_crash_looping = restarts >= MAX_RESTARTS
    if step.is_migration:
        is_crash_looping = bool(release.rollback_to) and restarts >= _OLD_MIGRATION_RESTARTS
    health = observed.health(job)
    if is_crash_looping or health.state == states.FAILED or any(map(_has_failed, allocs)):
        return Progress("failed", health.reason or "an instance has failed or is unhealthy")
    if step.is_migration:
        return _READY if health.state == states.SUCCEEDED else _STARTED
    # An older allocation that is restarting is left to the verification, which has a deadline.
    starting = new + [alloc for alloc in allocs if not restarts_of(alloc)]
    for alloc in starting:
        age_s = (observed.now_ns - alloc.modify_time) / SECOND
        if any(map(awaits_volume_choice, (alloc.task_states or {}).values())):
            waited_s = (observed.now_ns - release.modify_time) / SECOND
            if waited_s > VOLUME_CHOICE_S:
                return Progress("failed", health.reason)
        if alloc.client_status == "running" and (waiting := pending_resize(alloc)):
            is_overdue = observed.now_ns > release.modify_time + RECOVERY_S * SECOND
            return Progress("failed", waiting) if is_overdue else _STARTED
        is_settling = alloc.client_status == "running" and 0 <= age_s < SETTLE_S
        if alloc.client_status == "pending" or (is_settling and not is_healthy(alloc)):
            return _STARTED
    return _READY


def _has_failed(alloc: Allocation) -> bool:
    is_unhealthy = alloc.deployment_status is not None and alloc.deployment_status.healthy is False
    has_failed_task = any(task.failed for task in (alloc.task_states or {}).values())
    return alloc.client_status == "failed" or has_failed_task or is_unhealthy


def _why_failed(state: Snapshot, deployment: Deployment) -> str:
    for alloc in filter(_has_failed, state.allocs_by_deployment(deployment.id)):
        for name, task in (alloc.task_states or {}).items():
            if failure := last_failure(task):
                return f'task "{name}" {failure.text}'
    description = deployment.status_description.partition(" - ")[0].removeprefix("Deployment ")
    return f"its deployment {description[:1].lower()}{description[1:]}"
