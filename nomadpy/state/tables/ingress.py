"""The owners of ingress host names and paths.

A host name belongs to one namespace, with every path below it. A wildcard conflicts with the names that it covers. Within the
namespace, each path of a host belongs to one service.
"""

from collections.abc import Iterable, Iterator

from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.jobs.service import Service
from nomadpy.models.nodes.host_ports import host_names
from nomadpy.state.claim_index import overlapping_hosts, service_keys, wildcard
from nomadpy.state.reads import Reads
from nomadpy.state.tables.proxies import MayRead, job_named


class HostOwners:
    """The jobs that hold host names. Lookups cost no more than the number of namespaces."""

    def __init__(self, jobs: Iterable[Job] = ()) -> None:
        """Start with the host names in the jobs' `ingress` and `proxy` blocks."""
        self._holders: dict[str, dict[str, Job]] = {}
        self._covered: dict[str, dict[str, Job]] = {}
        for job in jobs:
            self.add(job, host_names(job))

    def add(self, job: Job, hosts: Iterable[str]) -> None:
        """Record that a job holds these lowercase names."""
        for host in hosts:
            self._holders.setdefault(host, {}).setdefault(job.namespace, job)
            self._covered.setdefault(wildcard(host), {}).setdefault(job.namespace, job)

    def conflict(self, namespace: str, host: str, may_read: MayRead) -> str:
        """Return why a namespace cannot claim a host name, or ""."""
        for holders in (
            self._holders.get(host, {}),
            self._holders.get(wildcard(host), {}),
            self._covered.get(host, {}),
        ):
            for owner, job in holders.items():
                if owner != namespace:
                    name = job_named(owner, job.id, namespace, may_read)
                    return f'host name "{host}" overlaps with a host name of {name}: choose another one'
        return ""


def conflicts(reads: Reads, job: Job, may_read: MayRead) -> list[str]:
    """Return the conflicts that involve an `ingress` block. Part of the check in port_claims.py."""
    if not proxied_services_of(job):
        return []
    others = reads.other_claimants(job, overlapping_hosts(host_names(job)) + service_keys(job))
    # Conflicts between two `proxy` blocks are reported by proxies.py.
    routed = HostOwners(other for other in others if _blocks(other))
    owners = HostOwners(others) if _blocks(job) else routed
    problems = [owners.conflict(job.namespace, host, may_read) for host in host_names(job)]
    neighbors = [other for other in others if other.namespace == job.namespace]
    return [*filter(None, problems), *_within_namespace(job, neighbors)]


def _within_namespace(job: Job, neighbors: list[Job]) -> Iterator[str]:
    first: dict[tuple[str, str], tuple[Job, Service]] = {}
    for owner in (*neighbors, job):
        for service in proxied_services_of(owner):
            block = service.ingress
            proxy_hosts = service.proxy.host_names or () if service.proxy is not None else ()
            claims = [("host", name.lower()) for name in proxy_hosts]
            if block is not None:
                claims += [("service", service.name)]
                claims += [("host", host) for host in block.hosts]
                claims += [("prefix", prefix) for prefix in block.prefixes]
            for claim in claims:
                holder, held = first.setdefault(claim, (owner, service))
                if owner is job and (reason := _clash(claim, service, held)):
                    yield f'service "{service.name}" conflicts with service "{held.name}" of job "{holder.id}": {reason}'


def _clash(claim: tuple[str, str], service: Service, held: Service) -> str:
    kind, value = claim
    if kind == "service":
        return "" if service.ingress == held.ingress else "their ingress blocks must be identical"
    if kind == "prefix":
        return "" if service.name == held.name else f"both route {value}; choose another path"
    blocks = [
        claimant.ingress
        for claimant in (service, held)
        if claimant.ingress and value in claimant.ingress.hosts
    ]
    in_proxy = any(
        name.lower() == value
        for claimant in (service, held)
        for name in (claimant.proxy.host_names or () if claimant.proxy is not None else ())
    )
    if blocks and in_proxy:
        return f"{value} is in both a proxy block and an ingress block; use only one kind"
    if len({block.certificate for block in blocks}) > 1:
        return f"they name different certificates for {value}; use the same one"
    return ""


def _blocks(job: Job) -> bool:
    return any(service.ingress is not None for service in proxied_services_of(job))
