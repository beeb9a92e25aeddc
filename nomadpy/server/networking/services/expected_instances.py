"""Decide whether a connection to a published port that has no instance should wait for one. Pure."""

from nomadpy.models.jobs.job import proxied_services_of
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALLOCS, EVALS

Name = tuple[str, str]
"""A namespace, and the name of a service or job."""
EmptyPorts = dict[Name, list[Name]]
"""The published services without an instance, each with the jobs that declare it."""


def empty_ports(reads: Reads, services: list[ProxiedService]) -> EmptyPorts:
    """Return those that leave the decision to the cluster, by not setting `wait`."""
    empty = {(row.namespace, row.name) for row in services if row.publish and not row.instances}
    ports: EmptyPorts = {}
    for job in reads.proxied_jobs() if empty else ():
        for service in proxied_services_of(job):
            name = (job.namespace, service.name)
            if name in empty and service.proxy is not None and service.proxy.wait is None:
                ports.setdefault(name, []).append((job.namespace, job.id))
    return ports


def refusing(reads: Reads, ports: EmptyPorts) -> set[Name]:
    """Return the services for which no instance is on its way."""
    return {name for name, jobs in ports.items() if not any(_may_start(reads, job) for job in jobs)}


def watched(ports: EmptyPorts) -> list[Key]:
    """Return the state keys that `refusing` depends on, other than the jobs."""
    jobs = {job: None for names in ports.values() for job in names}
    return [("by", table.name, "job", job) for job in jobs for table in (ALLOCS, EVALS)]


def _may_start(reads: Reads, name: Name) -> bool:
    """A waiting connection is what wakes a group that a scaling policy has scaled to zero."""
    job = reads.job(*name)
    groups = (job.task_groups if job else None) or ()
    return (
        any(not group.count and group.scaling and group.scaling.enabled for group in groups)
        or any(row.status == "pending" for row in select(reads.rows(EVALS), "live_job", name))
        or any(row.client_status in ("pending", "running") for row in reads.allocs_by_job(*name))
    )
