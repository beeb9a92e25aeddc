"""Build job structs with a job file's defaults. A bare struct has zeros instead, which the servers take literally."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Literal

import msgspec
from msgspec.structs import replace

from nomadpy.jobspec.canonical import defaults
from nomadpy.models.jobs.job import (
    Job,
    ParameterizedJobConfig,
    PeriodicConfig,
    ReschedulePolicy,
    TaskGroup,
    UpdateStrategy,
)
from nomadpy.models.jobs.resources import NetworkResource, Port, Resources
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import (
    DispatchPayloadConfig,
    RestartPolicy,
    Template,
    WorkloadIdentity,
)
from nomadpy.models.network.ingress import Ingress
from nomadpy.runtime.errors import ValidationError

Strings = list[str] | tuple[str, ...]
"""Unlike Sequence[str], this makes type checkers reject a single string."""


def job(
    name: str,
    *groups: TaskGroup,
    type: Literal["service", "batch", "system", "sysbatch"] = "service",
    update: UpdateStrategy | None = None,
    retry: bool = True,
    cron: str = "",
    parameters: Strings | None = None,
    node_pool: str = "",
    meta: Mapping[str, str] | None = None,
) -> Job:
    """Return a job. Without `retry`, failed tasks are neither restarted nor rescheduled.

    `parameters` makes a batch job dispatchable, and lists the metadata keys that each dispatch must set.
    """
    _require_all(groups, TaskGroup, "sdk.group()")
    if not retry:
        restart = msgspec.convert({**defaults.restart_policy(type), "Attempts": 0}, RestartPolicy)
        reschedule = ReschedulePolicy() if type in ("service", "batch") else None
        groups = tuple(
            replace(group, restart_policy=restart, reschedule_policy=reschedule) for group in groups
        )
    parameterized = None
    if parameters is not None:
        parameterized = ParameterizedJobConfig(meta_required=string_list(parameters, "parameters"))
    return Job(
        id=name,
        name=name,
        type=type,
        task_groups=list(groups),
        update=update,
        periodic=PeriodicConfig(enabled=True, specs=[cron]) if cron else None,
        parameterized_job=parameterized,
        node_pool=node_pool,
        meta=dict(meta or {}),
    )


def group(
    name: str,
    *tasks: Task,
    count: int = 1,
    ports: Strings | Mapping[str, int] = (),
    services: Sequence[Service] = (),
    network: str = "",
) -> TaskGroup:
    """Return a task group. Each label in `ports` gets a dynamic host port.

    A mapping also gives the port inside the container or the group's network. `network` is a network mode.
    """
    _require_all(tasks, Task, "sdk.task()")
    targets = ports if isinstance(ports, Mapping) else dict.fromkeys(string_list(ports, "ports"), 0)
    dynamic = [Port(label=label, to=target) for label, target in targets.items()]
    if targets and network in ("", "host"):
        tasks = _publish_ports(tasks, list(targets))
    return TaskGroup(
        name=name,
        count=count,
        tasks=list(tasks),
        networks=[NetworkResource(mode=network, dynamic_ports=dynamic)]
        if ports or network
        else None,
        services=list(services),
    )


def _publish_ports(tasks: tuple[Task, ...], labels: list[str]) -> tuple[Task, ...]:
    """Docker publishes only the ports that a task lists. With several tasks, the owner of a port is unknown."""
    if len(tasks) != 1 or tasks[0].driver not in ("docker", "podman"):
        return tasks
    return (replace(tasks[0], config={"ports": labels, **(tasks[0].config or {})}),)


def task(
    name: str,
    command: Strings = (),
    *,
    image: str = "",
    driver: str = "",
    user: str = "",
    env: Mapping[str, str] | None = None,
    cpu_mhz: int = 100,
    memory_mb: int = 300,
    files: Sequence[Template] = (),
    payload_file: str = "",
    kill_timeout: timedelta = timedelta(seconds=5),
    identity: bool = True,
    config: Mapping[str, object] | None = None,
) -> Task:
    """Return a task. The driver defaults to `docker` with an image, and to `exec` without one.

    `identity` lets the task read its workload identity, and `config` has other driver options.
    """
    words = string_list(command, "command")
    if not (words or image or config):
        raise ValidationError(f'Task "{name}" needs a command or an image.')
    options = {"image": image, "command": words[0] if words else "", "args": words[1:]}
    return Task(
        name=name,
        driver=driver or ("docker" if image else "exec"),
        config={**{key: value for key, value in options.items() if value}, **(config or {})},
        user=user,
        env=dict(env or {}),
        resources=Resources(cpu=cpu_mhz, memory_mb=memory_mb),
        templates=list(files),
        dispatch_payload=DispatchPayloadConfig(file=payload_file) if payload_file else None,
        kill_timeout=nanoseconds(kill_timeout, "kill_timeout"),
        identity=WorkloadIdentity(file=identity),
    )


def service(
    name: str,
    *,
    port: str,
    check_path: str = "",
    check_interval: timedelta = timedelta(seconds=5),
    check_timeout: timedelta = timedelta(seconds=2),
    host_names: Strings = (),
    tags: Strings = (),
) -> Service:
    """Return a service with an HTTP check of `check_path`, or else a TCP check. The ingress routes `host_names`."""
    check = ServiceCheck(
        type="http" if check_path else "tcp",
        path=check_path,
        interval=nanoseconds(check_interval, "check_interval"),
        timeout=nanoseconds(check_timeout, "check_timeout"),
    )
    return Service(
        name=name,
        provider="nomad",
        port_label=port,
        checks=[check],
        tags=string_list(tags, "tags"),
        ingress=Ingress(host_names=string_list(host_names, "host_names")) if host_names else None,
    )


def update(
    *,
    max_parallel: int = 1,
    min_healthy_time: timedelta = timedelta(seconds=10),
    healthy_deadline: timedelta = timedelta(minutes=5),
    progress_deadline: timedelta = timedelta(minutes=10),
    canary: int = 0,
    auto_revert: bool = False,
) -> UpdateStrategy:
    """Return a rolling update strategy. Healthy canaries are promoted automatically."""
    return replace(
        msgspec.convert(defaults.UPDATE, UpdateStrategy),
        max_parallel=max_parallel,
        min_healthy_time=nanoseconds(min_healthy_time, "min_healthy_time"),
        healthy_deadline=nanoseconds(healthy_deadline, "healthy_deadline"),
        progress_deadline=nanoseconds(progress_deadline, "progress_deadline"),
        canary=canary,
        auto_promote=canary > 0,
        auto_revert=auto_revert,
    )


def template(path: str, text: str, *, env: bool = False) -> Template:
    """Return a file that is rendered from a template. With `env`, its NAME=VALUE lines become environment variables."""
    return Template(dest_path=path, embedded_tmpl=text, envvars=env)


def file(path: str, text: str) -> Template:
    """Return a file with exactly this text."""
    return template(path, text.replace("{{", '{{"{{"}}') or '{{""}}')


def nanoseconds(duration: timedelta, name: str) -> int:
    """Convert the argument `name`. Raises ValidationError for a plain number, whose unit would be a guess."""
    if not isinstance(duration, timedelta) or duration < timedelta(0):
        raise ValidationError(
            f"{name} must be a nonnegative timedelta, such as timedelta(seconds=30), not {duration!r}."
        )
    return duration // timedelta(microseconds=1) * 1000


def string_list(values: Strings, name: str) -> list[str]:
    """Copy the argument `name`. Raises ValidationError instead of splitting a string into characters."""
    if isinstance(values, str):
        raise ValidationError(f"{name} must be a list of strings, not one string.")
    return list(values)


def _require_all(values: Sequence[object], expected: type, constructor: str) -> None:
    for value in values:
        if not isinstance(value, expected):
            raise ValidationError(
                f"Expected a {expected.__name__}, not a {type(value).__name__}. "
                f"Create each with {constructor}, and pass them as separate arguments."
            )
