"""Change the count of a task group on the leader, for users and for the autoscaler."""

from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.fsm import commands
from nomadpy.fsm.commands import Applied
from nomadpy.jobspec.validation.job import count_errors
from nomadpy.jobspec.validation.writers import sharing_risk, writer_errors
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.calls import JobScale
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.scheduler.scaling.registered_counts import scaled_to
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import check_registration_enabled
from nomadpy.server.workloads.jobs.manual_changes import manual_change
from nomadpy.state.engine.snapshot import Snapshot

ATTEMPTS = 5

Check = Callable[[Snapshot, Job], Awaitable[None]]
"""Raises an error to reject the scaled job."""
MayInterrupt = Callable[[Snapshot, Job], bool]
"""Whether a new count may replace the job's active deployment."""


def _never(_snapshot: Snapshot, _job: Job) -> bool:
    return False


async def scale_group(
    core: Core,
    namespace: str,
    request: JobScale,
    check: Check | None = None,
    *,
    may_interrupt: MayInterrupt = _never,
    author: str | None = None,
) -> tuple[Applied, Evaluation | None]:
    """Change the count, or record an event only. Raises the errors of Job.Scale, and what Core.propose raises.

    author: who requested it, or None for the cluster itself.
    """
    for attempt in range(ATTEMPTS):
        try:
            return await _scaled(
                core, namespace, request, check, attempt, may_interrupt=may_interrupt, author=author
            )
        except ConflictError:
            # The job changed in the meantime. A request without an index applies to the current job.
            if request.enforce_index is not None:
                raise
    return await _scaled(
        core, namespace, request, check, ATTEMPTS, may_interrupt=may_interrupt, author=author
    )


async def _scaled(
    core: Core,
    namespace: str,
    request: JobScale,
    check: Check | None,
    attempt: int,
    *,
    may_interrupt: MayInterrupt,
    author: str | None,
) -> tuple[Applied, Evaluation | None]:
    """Scale the current job. Raises ConflictError if it changes before the write."""
    snapshot = core.snapshot()
    job = snapshot.job(namespace, request.job_id)
    if job is None:
        raise NotFoundError(f'job "{request.job_id}" not found')
    check_registration_enabled(snapshot)
    group = group_to_scale(snapshot, job, request, may_interrupt)
    now_ns = core.clock.now_ns()
    changed: Job | None = None
    evaluation: Evaluation | None = None
    if request.count is not None:
        changed = with_count(core, job, group, request.count)
        if check is not None:
            await check(snapshot, changed)
        if new_evaluations.is_schedulable(job):
            evaluation = new_evaluations.for_job(
                changed, "job-scaling", entropy=core.entropy, now_ns=now_ns
            )
    event = ScalingEvent(
        time=now_ns,
        count=request.count,
        previous_count=group.count,
        message=request.message,
        error=request.error,
        meta=request.meta,
        eval_id=evaluation.id if evaluation else None,
    )
    enforced = request.enforce_index
    if enforced is None and changed is not None:
        enforced = job.job_modify_index
    request_id = request.options.request_id
    applied = await core.propose(
        commands.JobScale(
            namespace=namespace,
            job_id=job.id,
            group=request.group,
            job=changed,
            event=event,
            evaluation=evaluation,
            enforce_index=enforced,
            manual_change=None if author is None else manual_change(snapshot, job, "scale", author),
        ),
        # A request ID always gets the same result, and the previous attempt's was a conflict.
        request_id=f"{request_id}/{attempt}" if request_id and attempt else request_id,
    )
    return applied, evaluation


def with_count(core: Core, job: Job, group: TaskGroup, count: int) -> Job:
    """Return the job with a group's new count. Raises InvalidRequestError if the job cannot run that many."""
    groups = [scaled_to(g, count) if g is group else g for g in job.task_groups or []]
    changed = msgspec.structs.replace(job, task_groups=groups, submit_time=core.clock.now_ns())
    if too_many := count_errors(changed, core.settings.job_max_count):
        raise InvalidRequestError(too_many[0])
    if second_writers := writer_errors(changed, job):
        raise InvalidRequestError(second_writers[0])
    return changed


def group_to_scale(
    snapshot: Snapshot, job: Job, request: JobScale, may_interrupt: MayInterrupt
) -> TaskGroup:
    """Return the request's group. Raises InvalidRequestError if the request cannot be carried out."""
    if request.count is not None and request.count < 0:
        raise InvalidRequestError("scaling action count can't be negative")
    if request.count is not None and request.error:
        raise InvalidRequestError("scaling action should not contain count if error is true")
    if (request.count or 0) > 1 and job.type in new_evaluations.SYSTEM_TYPES:
        raise InvalidRequestError(f'jobs of type "{job.type}" can only be scaled between 0 and 1')
    if request.count is not None and runs_workers(job):
        raise InvalidRequestError(
            f'these workers scale with their queue; set min and max in the workers block of job "{job.parent_id}"'
        )
    group = next((g for g in job.task_groups or [] if g.name == request.group), None)
    if group is None:
        raise InvalidRequestError(
            f'task group "{request.group}" specified for scaling does not exist in job'
        )
    if request.count is not None:
        deployment = snapshot.latest_deployment(job.namespace, job.id)
        if (
            deployment is not None
            and deployment.status in DEPLOYMENT_ACTIVE
            and deployment.job_create_index == job.create_index
            and not may_interrupt(snapshot, job)
        ):
            raise InvalidRequestError("job scaling blocked due to active deployment")
        _check_bounds(group.scaling, request.count)
        if not request.share_volumes and (risk := sharing_risk(job, group, request.count)):
            raise InvalidRequestError(f"{risk} To scale it anyway, use `nomadpy stack scale -yes`.")
    return group


def _check_bounds(policy: object, count: int) -> None:
    """Raise InvalidRequestError when a scaling policy forbids the count."""
    low = getattr(policy, "min", None)
    high = getattr(policy, "max", None)
    if low is not None and count < low:
        raise InvalidRequestError(
            f"group count was less than scaling policy minimum: {count} < {low}"
        )
    if high is not None and count > high:
        raise InvalidRequestError(
            f"group count was greater than scaling policy maximum: {count} > {high}"
        )
