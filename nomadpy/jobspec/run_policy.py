"""Validate a job's `runs` block, and apply a caller's overrides within its bounds. Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from nomadpy.hcl.durations import format_duration
from nomadpy.jobspec.children import MAX_QUEUED
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.models.cluster.alerts import CHANNEL_NAME
from nomadpy.models.jobs.job import Job, ReschedulePolicy, TaskGroup
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.jobs.run import MAX_INSTANCES, RunPolicy, RunRequest
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND

MAX_RETRIES = 20
RETRY_DELAY_NS = 5 * SECOND
MAX_CALLERS = 100
MIN_RATE = 0.001
MAX_RATE = 10_000
_MIN_MEMORY_MB = 10
_MAX_RESOURCE = 1 << 30
_HOUR = 3600 * SECOND
_YEAR = 365 * 24 * _HOUR
_DURATIONS = ("max_time_limit", "retention", "start_within")
_RETRY = ReschedulePolicy(interval=_YEAR, delay=RETRY_DELAY_NS, delay_function="constant")


def run_policy_errors(job: Job, max_priority: int) -> Iterator[str]:
    """Yield the errors in the job's `runs` block."""
    policy = job.run_policy
    if policy is None:
        return
    if job.type not in BATCH_TYPES:
        yield "the runs block can only be set in batch and sysbatch jobs"
    for setting, value, lowest, highest in (
        ("max_count", policy.max_count, 1, MAX_INSTANCES),
        ("max_time_limit", policy.max_time_limit, SECOND, _YEAR),
        ("max_retries", policy.max_retries, 0, MAX_RETRIES),
        ("max_priority", policy.max_priority, 1, max_priority),
        ("max_cpu", policy.max_cpu, 1, _MAX_RESOURCE),
        ("max_memory", policy.max_memory_mb, _MIN_MEMORY_MB, _MAX_RESOURCE),
        ("max_queued", policy.max_queued, 1, MAX_QUEUED),
        ("retention", policy.retention, _HOUR, _YEAR),
    ):
        if value and not lowest <= value <= highest:
            yield f"runs {setting} {_range_error(setting, value, lowest, highest)}"
    if policy.max_rate and not MIN_RATE <= policy.max_rate <= MAX_RATE:
        yield f"runs max_rate must be between {MIN_RATE} and {MAX_RATE} per second, not {policy.max_rate:g}"
    if policy.max_rate and job.parameterized_job and job.parameterized_job.concurrency_key:
        yield "runs max_rate cannot be combined with a concurrency_key, because it starts all runs from one queue"
    if job.parameterized_job is None and replace(policy, retention=0, notify="") != RunPolicy():
        yield "without a parameterized block, the runs block can only set retention and notify"
    groups = job.task_groups or []
    if job.type == "sysbatch" and (policy.max_count or policy.max_retries):
        yield "runs max_count and max_retries cannot be set in a sysbatch job"
    if policy.max_count and len(groups) > 1:
        yield "runs max_count requires a job with one group"
    main_tasks = [task for group in groups for task in group.tasks or () if task.lifecycle is None]
    if policy.max_cpu and any(task.resources and task.resources.cores for task in main_tasks):
        yield "runs max_cpu cannot be set if a main task reserves cores"
    if policy.notify and not CHANNEL_NAME.fullmatch(policy.notify):
        yield "runs notify must be a channel's name; add its URL with `nomadpy alerts channel add -type runs`"
    if len(policy.callers or ()) > MAX_CALLERS:
        yield f"runs callers can name at most {MAX_CALLERS} jobs"


def with_overrides(child: Job, request: RunRequest, max_priority: int) -> Job:
    """Return the child with the caller's settings. Raises InvalidRequestError for one that the job does not allow.

    max_priority: the server's job_max_priority.
    """
    check_overrides(child, request, max_priority)
    policy = child.run_policy or RunPolicy()
    return replace(
        child,
        priority=request.priority or child.priority,
        task_groups=[_group(group, request, policy) for group in child.task_groups or ()],
    )


def check_overrides(job: Job, request: RunRequest, max_priority: int) -> None:
    """Raise InvalidRequestError for a setting that a parameterized job, or its child, does not allow."""
    policy = job.run_policy or RunPolicy()
    groups = job.task_groups or []
    # A caller can always ask for less time or a lower priority than the job has.
    own_limit = min((group.max_run_duration or _YEAR for group in groups), default=_YEAR)
    for field, value, lowest, setting, highest in (
        ("Count", request.count, 1, "max_count", policy.max_count),
        (
            "TimeLimit",
            request.time_limit,
            SECOND,
            "max_time_limit",
            policy.max_time_limit or own_limit,
        ),
        ("Retries", request.retries, 0, "max_retries", policy.max_retries),
        ("Priority", request.priority, 1, "max_priority", policy.max_priority or job.priority),
        ("CPU", request.cpu, 1, "max_cpu", policy.max_cpu),
        ("MemoryMB", request.memory_mb, _MIN_MEMORY_MB, "max_memory", policy.max_memory_mb),
    ):
        if value is None or lowest <= value <= highest:
            continue
        problem = _range_error(setting, value, lowest, highest) if highest else "cannot be set"
        if value > highest and _is_valid_bound(job, setting, value, max_priority):
            owner = job.parent_id or job.id
            problem += f'. To allow it, set {setting} in the runs block of job "{owner}"'
        raise InvalidRequestError(f"{field} {problem}")
    if request.retries is not None and job.type == "sysbatch":
        raise InvalidRequestError("Retries cannot be set for a sysbatch job")
    if request.start_within is not None and not SECOND <= request.start_within <= _YEAR:
        problem = _range_error("start_within", request.start_within, SECOND, _YEAR)
        raise InvalidRequestError(f"StartWithin {problem}")


def check_start_time(request: RunRequest, now_ns: int) -> None:
    """Raise InvalidRequestError for a NotBefore that is too far away, or seems to have another unit."""
    if request.not_before is not None and not _YEAR <= request.not_before <= now_ns + _YEAR:
        raise InvalidRequestError(
            'NotBefore must be a time such as "2030-01-31T09:00:00Z" or Unix nanoseconds, at most a year from now'
        )


def _is_valid_bound(job: Job, setting: str, value: int, max_priority: int) -> bool:
    attribute = "max_memory_mb" if setting == "max_memory" else setting
    policy = replace(job.run_policy or RunPolicy(), **{attribute: value})
    return not any(run_policy_errors(replace(job, run_policy=policy), max_priority))


def _range_error(setting: str, value: int, lowest: int, highest: int) -> str:
    show = format_duration if setting in _DURATIONS else str
    return f"must be between {show(lowest)} and {show(highest)}, not {show(value)}"


def _group(group: TaskGroup, request: RunRequest, policy: RunPolicy) -> TaskGroup:
    # Without a limit of its own, a caller could exceed the maximum by not asking for one.
    time_limit = request.time_limit or group.max_run_duration or policy.max_time_limit
    group = replace(
        group,
        count=request.count or group.count,
        max_run_duration=time_limit or None,
        tasks=[_task(task, request) for task in group.tasks or ()],
    )
    if request.retries is None:
        return group
    return replace(group, reschedule_policy=replace(_RETRY, attempts=request.retries))


def _task(task: Task, request: RunRequest) -> Task:
    if task.lifecycle is not None:
        return task
    resources = task.resources or Resources()
    if request.cpu:
        resources = replace(resources, cpu=request.cpu)
    if request.memory_mb:
        resources = replace(resources, memory_mb=request.memory_mb)
        if 0 < resources.memory_max_mb < request.memory_mb:
            resources = replace(resources, memory_max_mb=request.memory_mb)
        hard_limit = (task.config or {}).get("memory_hard_limit")
        if (
            task.config
            and isinstance(hard_limit, int | float)
            and 0 < hard_limit < request.memory_mb
        ):
            task = replace(task, config=task.config | {"memory_hard_limit": request.memory_mb})
    restart = task.restart_policy
    if request.retries is not None:
        # Restarts would multiply the attempts.
        restart = replace(restart or RestartPolicy(), attempts=0, mode="fail")
    return replace(task, resources=resources, restart_policy=restart)
