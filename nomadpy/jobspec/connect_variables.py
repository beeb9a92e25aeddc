"""Resolve `${...}` in the parts of a service that proxies use.

Servers and clients must agree on a service's name, and servers know only the variables that the job itself defines.
"""

import re
from collections.abc import Iterator, Mapping

import msgspec

from nomadpy.jobspec.children import protected_meta
from nomadpy.jobspec.interpolate import interpolate, interpolate_value
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import ConsulConnect, Service
from nomadpy.models.jobs.task import Task

_MAX_VALUE = 255
"""No name or address is longer, and a limit keeps a job from expanding without bounds."""
_NOT_IN_NAME = re.compile(r"[^A-Za-z0-9_]")


def resolved_service(
    job: Job,
    group: TaskGroup,
    task: Task | None,
    service: Service,
    on_node: Mapping[str, str] | None = None,
) -> Service:
    """Resolve the name, port and `connect` block of a service. on_node: the variables that only a client knows."""
    parts = (service.name, service.port_label, service.connect)
    if b"${" not in msgspec.json.encode(parts):
        return service
    names = _variables(job, group, task, service, on_node or {})
    name, port, connect = interpolate_value(msgspec.to_builtins(parts), names)
    return msgspec.structs.replace(
        service, name=name, port_label=port, connect=msgspec.convert(connect, ConsulConnect | None)
    )


def connect_services(job: Job, group_name: str = "") -> Iterator[tuple[TaskGroup, Service]]:
    """Yield the Connect services of a job or of one group, resolved as far as a server can."""
    for group in job.task_groups or ():
        for task in (None, *(group.tasks or ())) if group_name in ("", group.name) else ():
            for service in (task or group).services or ():
                if service.connect is not None:
                    yield group, resolved_service(job, group, task, service)


def _variables(
    job: Job, group: TaskGroup, task: Task | None, service: Service, on_node: Mapping[str, str]
) -> dict[str, str]:
    source = task or _default_task(group, service)
    names = {
        "NOMAD_JOB_ID": job.id,
        "NOMAD_JOB_NAME": job.name,
        "NOMAD_GROUP_NAME": group.name,
        "NOMAD_TASK_NAME": source.name,
        "NOMAD_NAMESPACE": job.namespace,
        "NOMAD_REGION": job.region,
    }
    names |= {key: value for key, value in on_node.items() if not key.startswith("NOMAD_META_")}
    names = _short(names)
    job_meta = protected_meta(job, names)
    levels = (job_meta, group.meta, task.meta) if task else (source.meta, job_meta, group.meta)
    meta = {
        f"NOMAD_META_{spelling}": value
        for level in levels
        for key, value in (level or {}).items()
        for form in (_NOT_IN_NAME.sub("_", key), key)
        for spelling in (form.upper(), form)
    }
    # As in a task's environment, an entry can refer to one other entry.
    siblings = _short({key: interpolate(value, names) for key, value in _short(meta).items()})
    known = siblings | names
    return names | _short({key: interpolate(meta[key], known) for key in siblings})


def _short(names: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in names.items() if len(value) <= _MAX_VALUE}


def _default_task(group: TaskGroup, service: Service) -> Task:
    """The task whose variables a group's service falls back to."""
    tasks = group.tasks or ()
    named = [task for task in tasks if task.name == service.task_name]
    return next(iter(named + [task for task in tasks if task.lifecycle is None]), Task())
