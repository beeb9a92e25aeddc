"""The keys of the jobs table's `claims` index, which lets a conflict check read only the jobs that can conflict."""

from collections.abc import Iterable

from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.nodes.host_ports import host_names, ingress_uses, proxy_ports, static_ports

ClaimKey = tuple[str, object]
"""One of the kinds below and its value."""

STATIC_PORT = "static port"
PROXY_PORT = "proxy port"
HOST = "host"
COVERED_BY = "covered by"
"""The wildcard that covers one of the job's host names."""
SERVICE = "service"
"""The namespace and name of a proxied service."""
LISTENER = "listener"
"""An ingress listener that the job needs on every node."""
ANY_PROXY_PORT: ClaimKey = (PROXY_PORT, None)
"""The key of every job that has a proxy port."""


def claim_keys(job: Job) -> frozenset[ClaimKey]:
    """Return the keys under which a job is indexed; none if it is stopped."""
    if job.stop:
        return frozenset()
    job_keys = keys(STATIC_PORT, static_ports(job))
    if proxied_services_of(job):
        hosts = host_names(job)
        if ports := proxy_port_keys(job):
            job_keys += [*ports, ANY_PROXY_PORT]
        job_keys += keys(HOST, hosts) + keys(COVERED_BY, map(wildcard, hosts))
        job_keys += service_keys(job) + keys(LISTENER, ingress_uses(job))
    return frozenset(job_keys)


def keys(kind: str, claimed: Iterable[object]) -> list[ClaimKey]:
    """Return the keys of several claims of one kind."""
    return [(kind, value) for value in claimed]


def proxy_port_keys(job: Job) -> list[ClaimKey]:
    """Return the keys of a job's proxy ports, whatever their protocol."""
    return keys(PROXY_PORT, (port for _, port in proxy_ports(job)))


def service_keys(job: Job) -> list[ClaimKey]:
    """Return the keys of a job's proxied services."""
    return keys(SERVICE, ((job.namespace, service.name) for service in proxied_services_of(job)))


def overlapping_hosts(hosts: list[str]) -> list[ClaimKey]:
    """Return the keys of the jobs that hold one of these host names, a wildcard over it, or a name under it."""
    return keys(HOST, (*hosts, *map(wildcard, hosts))) + keys(COVERED_BY, hosts)


def wildcard(host: str) -> str:
    """Return the wildcard that covers a host name."""
    return f"*.{host.partition('.')[2]}"
