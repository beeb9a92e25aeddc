"""Tell a stack's workers and stateful services apart. Pure."""

from collections.abc import Sequence

from nomadpy.jobspec.data_mounts import DataMount, data_mounts
from nomadpy.jobspec.migrations import local_waits
from nomadpy.models.jobs.job import Job, all_services
from nomadpy.models.jobs.shared_mounts import SHARED_KEY


def workers_among(jobs: Sequence[Job]) -> set[str]:
    """Return the IDs of the jobs that no request seems to need: they have no port, no data and no dependents."""
    needed = {wait.job for job in jobs for wait in local_waits(job)}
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


def _has_port(job: Job) -> bool:
    groups = job.task_groups or ()
    networks = (network for group in groups for network in group.networks or ())
    if any(network.dynamic_ports or network.reserved_ports for network in networks):
        return True
    return any(service.port_label for group in groups for service in all_services(group))
