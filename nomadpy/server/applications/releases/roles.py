"""Tell a stack's migrations, workers and stateful services apart. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nomadpy.jobspec.data_mounts import DataMount, data_mounts
from nomadpy.jobspec.dependencies import COMPLETE
from nomadpy.models.jobs.job import Dependency, Job, all_services
from nomadpy.models.jobs.shared_mounts import SHARED_KEY


def migrations_of(job: Job) -> list[str]:
    """Return the other jobs in its namespace that a job needs to complete."""
    return [wait.job for wait in _waits(job) if wait.condition == COMPLETE]


def workers_among(jobs: Sequence[Job]) -> set[str]:
    """Return the IDs of the jobs that no request seems to need: they have no port, no data and no dependents."""
    needed = {wait.job for job in jobs for wait in _waits(job)}
    return {job.id for job in jobs if not (job.id in needed or _has_port(job) or own_data(job))}


def own_data(job: Job) -> list[DataMount]:
    """Return the mounts with data, except those that the Compose file shows to be shared, such as uploads."""
    shared = {
        (task.name, path)
        for group in job.task_groups or ()
        for task in group.tasks or ()
        for path in (task.meta or {}).get(SHARED_KEY, "").split(":")
    }
    return [
        mount
        for mount in data_mounts(job)
        if not (mount.read_only or mount.source.endswith((".sock", "/localtime")))
        if (mount.task, mount.target) not in shared
    ]


def _waits(job: Job) -> list[Dependency]:
    lists = (job.depends_on, *(group.depends_on for group in job.task_groups or ()))
    return [
        wait
        for waits in lists
        for wait in waits or ()
        if wait.namespace in ("", job.namespace) and wait.job not in ("", job.id)
    ]


def _has_port(job: Job) -> bool:
    groups = job.task_groups or ()
    networks = (network for group in groups for network in group.networks or ())
    if any(network.dynamic_ports or network.reserved_ports for network in networks):
        return True
    return any(service.port_label for group in groups for service in all_services(group))
