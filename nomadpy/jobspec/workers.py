"""Validate a `workers` block, and derive from it the job that runs the workers and each run's limits. Pure."""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from nomadpy.hcl.durations import format_duration
from nomadpy.jobspec.run_policy import MAX_RETRIES, RETRY_DELAY_NS
from nomadpy.models.allocations import template_inputs
from nomadpy.models.job_owner import pool_job_id
from nomadpy.models.jobs import workers as protocol
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.job import Job, MigrateStrategy, ReschedulePolicy, TaskGroup
from nomadpy.models.jobs.resources import NetworkResource, Port
from nomadpy.models.jobs.run import RunPolicy, RunRequest, WarmRun, Workers
from nomadpy.models.jobs.stack_meta import SUPPLIED_SECRET, is_converted
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.models.jobs.workers import workers_of
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE, WARM_WORKERS, WORKER_BATCHES
from nomadpy.runtime.units import SECOND

CONTAINER_DRIVERS = ("docker", "podman")
_MINUTE = 60 * SECOND
_DAY = 24 * 60 * _MINUTE
_PATH = re.compile(r"/[A-Za-z0-9._~!$&'()*+,;=:@%/-]{0,255}")
_MILLISECOND = SECOND // 1000
_MAX_RUNS = 10**9
# The job's own policies count the retries of a run. A worker that one run crashed must be back soon for the others.
_RESTART = RestartPolicy(attempts=10, interval=_MINUTE, delay=SECOND, mode="fail")
_RESCHEDULE = ReschedulePolicy(
    delay=5 * SECOND, delay_function="exponential", max_delay=_MINUTE, unlimited=True
)
_MIGRATE = MigrateStrategy(
    max_parallel=1,
    health_check="task_states",
    min_healthy_time=10 * SECOND,
    healthy_deadline=5 * _MINUTE,
)


def with_defaults(block: Workers) -> Workers:
    """Return the block with a value for every setting that needs one."""
    return replace(
        block,
        max=block.max or max(block.min, 1),
        concurrency=block.concurrency or 1,
        path=block.path or "/",
        idle_timeout=block.idle_timeout or 5 * _MINUTE,
        start_timeout=block.start_timeout or 10 * _MINUTE,
        batch_wait=block.batch_wait or (10 * _MILLISECOND if block.batch_size else 0),
    )


def main_tasks(group: TaskGroup) -> list[Task]:
    """Return the tasks that are neither sidecars nor hooks. A valid group of workers has one."""
    return [task for task in group.tasks or () if task.lifecycle is None]


def container_network_mode(task: Task) -> str:
    """Return a container's `network_mode`, or "" for any other task."""
    config = (task.config or {}) if task.driver in CONTAINER_DRIVERS else {}
    return str(config.get("network_mode") or "")


def worker_errors(job: Job, max_count: int) -> Iterator[str]:
    """Yield the errors in a job's `workers` block. max_count: the server's job_max_count, or 0."""
    block = workers_of(job)
    if block is None or job.run_policy is None:
        return
    settings = with_defaults(block)
    most = min(protocol.MAX_WORKERS, max_count or protocol.MAX_WORKERS)
    for name, value, lowest, highest in (
        ("min", settings.min, 0, min(max(settings.max, 1), most)),
        ("max", settings.max, 1, most),
        ("concurrency", settings.concurrency, 1, protocol.MAX_CONCURRENCY),
        ("port", settings.port or 1, 1, 65535),
        ("batch_size", settings.batch_size or 1, 1, protocol.MAX_BATCH_SIZE),
        ("max_runs", settings.max_runs or 1, 1, _MAX_RUNS),
    ):
        if not lowest <= value <= highest:
            yield f"workers {name} must be between {lowest} and {highest}, not {value}"
    for name, value in (
        ("idle_timeout", settings.idle_timeout),
        ("start_timeout", settings.start_timeout),
    ):
        if not SECOND <= value <= _DAY:
            yield f"workers {name} must be between 1s and 24h, not {format_duration(value)}"
    if settings.batch_size and settings.capacity > protocol.MAX_CAPACITY:
        yield f"workers concurrency times batch_size must be at most {protocol.MAX_CAPACITY}, not {settings.capacity}"
    if settings.batch_wait and not settings.batch_size:
        yield "workers batch_wait requires a batch_size"
    elif settings.batch_wait and not _MILLISECOND <= settings.batch_wait <= _MINUTE:
        yield f"workers batch_wait must be between 1ms and 1m, not {format_duration(settings.batch_wait)}"
    if not _PATH.fullmatch(settings.path):
        yield 'workers path must be a URL path without a query, such as "/predict"'
    if settings.parent_index:
        yield f'this job is derived from the workers block of job "{job.parent_id}"; change that job instead'
        return
    yield from _job_errors(job, job.run_policy, settings)


def _job_errors(job: Job, policy: RunPolicy, settings: Workers) -> Iterator[str]:
    rules = job.parameterized_job
    if job.type != "batch" or job.periodic is not None or job.multiregion is not None:
        yield "workers require a batch job without a periodic or multiregion block"
    if rules is not None and (rules.max_running or rules.concurrency_key):
        yield "max_running does not apply to workers; they take max times concurrency runs at a time"
    if policy.max_count or policy.max_cpu or policy.max_memory_mb:
        yield "runs max_count, max_cpu and max_memory cannot be combined with workers, whose size is fixed"
    groups = job.task_groups or []
    if len(groups) != 1 or len(main_tasks(groups[0])) != 1:
        yield "workers require one group with one main task; give other tasks a lifecycle block"
        return
    [group] = groups
    [task] = main_tasks(group)
    if group.count > 1:
        yield "a group of workers cannot have a count above 1; set min and max in the workers block"
    if any(other.dispatch_payload for other in group.tasks or ()):
        yield "dispatch_payload does not apply to workers, which get the payload in each request"
    if settings.port and not _has_network(group) and task.driver not in CONTAINER_DRIVERS:
        yield "workers port requires a network of the task's own; on the host's network, listen on $PORT"
    if not settings.port and protocol.PORT_VARIABLE in (task.env or {}):
        yield "the task sets PORT itself, so set the same port in the workers block"
    if container_network_mode(task) == "none":
        yield 'workers get their runs over HTTP, so replace network_mode = "none" with a group network'
    networks = [*(group.networks or ()), *((task.resources and task.resources.networks) or ())]
    ports = (port for network in networks for port in _ports_of(network))
    if any(port.label == protocol.PORT_LABEL for port in ports):
        yield f'the port label "{protocol.PORT_LABEL}" is reserved in a job with workers; rename it'


def _ports_of(network: NetworkResource) -> list[Port]:
    return [*(network.reserved_ports or ()), *(network.dynamic_ports or ())]


def _has_network(group: TaskGroup) -> bool:
    return any(network.mode not in ("", "host") for network in group.networks or ())


def worker_job(parent: Job, count: int) -> Job:
    """Return the service job that keeps this many of a valid job's workers running."""
    block = workers_of(parent)
    assert block is not None
    [group] = parent.task_groups or []
    settings = replace(with_defaults(block), parent_index=parent.job_modify_index)
    tasks = [_with_restarts(task) for task in group.tasks or ()]
    group = replace(
        group,
        count=count,
        networks=group.networks if settings.port or _has_network(group) else _with_port(group),
        tasks=list(map(_with_deployed_secrets, tasks)) if is_converted(parent.meta) else tasks,
        restart_policy=_RESTART,
        reschedule_policy=_RESCHEDULE,
        migrate=_MIGRATE,
        # Workers of an earlier version get no new runs, so replacing them gradually would only lower the capacity.
        update=None,
        max_run_duration=None,
        scaling=None,
        on_interruption=None,
    )
    job_id = pool_job_id(parent.id)
    return replace(
        parent,
        id=job_id,
        name=job_id,
        parent_id=parent.id,
        type="service",
        parameterized_job=None,
        run_policy=RunPolicy(workers=settings),
        constraints=[*(parent.constraints or ()), _supported(settings)],
        task_groups=[group],
        version_tag=None,
    )


def _supported(settings: Workers) -> Constraint:
    feature = WORKER_BATCHES if settings.batch_size or settings.max_runs else WARM_WORKERS
    return Constraint(
        l_target=f"${{attr.{FEATURES_ATTRIBUTE}}}", r_target=feature, operand="set_contains"
    )


def _with_port(group: TaskGroup) -> list[NetworkResource]:
    first, *rest = group.networks or [NetworkResource()]
    port = Port(label=protocol.PORT_LABEL, host_network="default")
    return [replace(first, dynamic_ports=[*(first.dynamic_ports or ()), port]), *rest]


def _with_restarts(task: Task) -> Task:
    if task.lifecycle is not None and not task.lifecycle.sidecar:
        return task
    renders = task.restart_policy is not None and task.restart_policy.render_templates
    return replace(task, restart_policy=replace(_RESTART, render_templates=renders))


def _with_deployed_secrets(task: Task) -> Task:
    """An import makes only services follow their external secrets, because each run of a batch job reads them again."""
    secrets = [
        replace(secret, change_mode=template_inputs.MODE)
        if secret.name == SUPPLIED_SECRET
        else secret
        for secret in task.secrets or ()
    ]
    return replace(task, secrets=secrets) if secrets else task


def warm_run(parent: Job, request: RunRequest) -> WarmRun:
    """Return a new run's limits. It can execute as often as a task of the job could."""
    [group] = parent.task_groups or []
    [task] = main_tasks(group)
    restart = task.restart_policy or RestartPolicy()
    reschedule = group.reschedule_policy or ReschedulePolicy()
    retries = (restart.attempts + 1) * (reschedule.attempts + 1) - 1
    if reschedule.unlimited or restart.mode == "delay":
        retries = MAX_RETRIES
    delay_ns = restart.delay if restart.attempts else reschedule.delay
    if request.retries is not None:
        retries = request.retries
        delay_ns = RETRY_DELAY_NS
    policy = parent.run_policy or RunPolicy()
    return WarmRun(
        task=task.name,
        job_index=parent.job_modify_index,
        time_limit_ns=request.time_limit or group.max_run_duration or policy.max_time_limit,
        retries=min(retries, MAX_RETRIES),
        retry_delay_ns=delay_ns,
    )
