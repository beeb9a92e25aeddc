"""Wait for the outcome of one change to a job. The servers' health assessment is the source of truth."""

from collections.abc import Callable, Iterator

from nomadpy.api_client.client import escaped
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.allocations.task_failure import last_failure
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import Run
from nomadpy.models.replies import JobVersionsResponse
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.errors import NotFoundError, ValidationError
from nomadpy.runtime.printable import one_line
from nomadpy.sdk import _runs
from nomadpy.sdk._cancellation import Deadline
from nomadpy.sdk._errors import JobFailedError, WaitTimeoutError
from nomadpy.sdk._results import Submission
from nomadpy.sdk._transport import Transport
lazy from nomadpy.jobspec.releases import copies_of

RECHECK_S = 10.0
"""How often a wait for a run checks whether its job was replaced."""

Progress = Callable[[str], object]
_Polls = Iterator[tuple[JobHealth, bool]]
"""Each item is the job's current health, and whether the wait is over."""


def job_path(job_id: str) -> str:
    """Return a job's route. Raises ValidationError."""
    if isinstance(job_id, Run):
        raise ValidationError(
            "This method takes a job's ID. For a run, use one such as wait_run()."
        )
    if not isinstance(job_id, str) or not job_id:
        raise ValidationError("Pass the job's ID as a nonempty string, such as job.id.")
    return f"/v1/job/{escaped(job_id)}"


def wait(
    transport: Transport, change: Submission | str, deadline: Deadline, progress: Progress | None
) -> JobHealth:
    """See Client.wait."""
    reported = ""
    if not isinstance(change, Submission):
        job = transport.read(Job, job_path(change))
        change = Submission(job.id, job.job_modify_index)
    if change.is_run:
        _runs.wait(transport, change.job_id, deadline, check=True)
        return JobHealth(state=states.SUCCEEDED)
    polls = _poll_stop(transport, change) if change.is_stop else _poll_run(transport, change)
    may_have_run = progress is None and not change.is_stop
    while True:
        try:
            health, is_done = next(polls)
        except NotFoundError:
            raise JobFailedError(f'Job "{change.job_id}" was purged.') from None
        status = f"{change.job_id}: {health.state}"
        if health.running or health.desired:
            status += f", {health.running} of {health.desired} running"
        status = one_line(f"{status}: {health.reason}" if health.reason else status)
        if progress is not None and status != reported:
            progress(reported := status)
        if is_done:
            return health
        if not deadline.remaining_s:
            raise WaitTimeoutError(f"Timed out after {deadline.timeout} waiting for {status}")
        if may_have_run:
            run = _runs.find(transport, change.job_id, min(RECHECK_S, deadline.remaining_s))
            may_have_run = run is not None and not run.finished
        else:
            deadline.back_off()


def _poll_stop(transport: Transport, change: Submission) -> _Polls:
    while True:
        allocs = transport.read(list[AllocationListStub], f"{job_path(change.job_id)}/allocations")
        running = sum(alloc.client_status in ("pending", "running") for alloc in allocs)
        yield JobHealth(state=states.STOPPED, running=running), not running


def _poll_run(transport: Transport, change: Submission) -> _Polls:
    path = job_path(change.job_id)
    # Until the scheduler has seen the change, the health may describe the previous version.
    while any(
        evaluation.status == "pending"
        and evaluation.wait_until == ZERO_TIME
        and evaluation.triggered_by in ("job-register", "job-scaling")
        for evaluation in transport.read(list[Evaluation], f"{path}/evaluations")
    ):
        yield JobHealth(state=states.DEPLOYING, reason="waiting for the scheduler"), False
    last_problem = ""
    while True:
        health = transport.read(JobHealth, f"{path}/health")
        # Read after the health, to prove which version that describes.
        current = transport.read(Job, path)
        job = _submitted_version(transport, change, current)
        if job is current and health.state in states.UNHEALTHY:
            last_problem = health.reason
        deployment = _deployment_of(transport, job)
        if deployment is not None and deployment.status == "failed":
            cause = _task_failure(transport, job) or last_problem
            raise JobFailedError(
                f'The deployment of job "{job.id}" version {job.version} failed: '
                f"{deployment.status_description}{cause and ': '}{cause}"
            )
        if current.stop:
            raise JobFailedError(f'Job "{job.id}" was stopped.')
        if job is not current:
            raise JobFailedError(
                f'Version {job.version} of job "{job.id}" was replaced by version {current.version}.'
            )
        yield health, _is_done(job, health)


def _submitted_version(transport: Transport, change: Submission, current: Job) -> Job:
    """Return `current` if the job has at most been scaled since the change, or else the submitted version."""
    if current.job_modify_index <= change.index:
        return current
    versions = (
        transport.read(JobVersionsResponse, f"{job_path(current.id)}/versions").versions or []
    )
    job = next((job for job in versions if job.job_modify_index <= change.index), None)
    if job is None:
        raise JobFailedError(f'The submitted version of job "{current.id}" no longer exists.')
    return current if copies_of(job, [current]) else job


def _deployment_of(transport: Transport, job: Job) -> Deployment | None:
    deployments = [
        deployment
        for deployment in transport.read(list[Deployment], f"{job_path(job.id)}/deployments")
        if (deployment.job_create_index, deployment.job_version) == (job.create_index, job.version)
    ]
    return max(deployments, key=lambda deployment: deployment.create_index, default=None)


def _task_failure(transport: Transport, job: Job) -> str:
    """Describe a failed task of this version. After an automatic revert, the job's health no longer does."""
    for alloc in transport.read(list[AllocationListStub], f"{job_path(job.id)}/allocations"):
        for name, state in (alloc.task_states or {}).items():
            if alloc.job_version == job.version and (failure := last_failure(state)):
                return f'task "{name}" {failure.text}'
    return ""


def _is_done(job: Job, health: JobHealth) -> bool:
    if job.periodic is not None or (job.parameterized_job is not None and not job.dispatched):
        return True
    if health.state == states.FAILED:
        raise JobFailedError(f'Job "{job.id}" failed: {health.reason}')
    if health.state == states.STOPPED:
        return not health.running
    if job.type in ("batch", "sysbatch"):
        return health.state == states.SUCCEEDED
    return health.has_healthy_tasks
