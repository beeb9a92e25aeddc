"""Build the route table that all nodes share.

The state machine has already decided the claims of `ingress` and `proxy` blocks. Routes from tags depend on a server setting, so
their claims are decided here: blocks win over tags, and older jobs over newer ones.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.acl.host_rules import host_rule_error
from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.proxied_services import direct_instances
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, find_group, proxied_services_of
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.network.certificates import WantedCertificate
from nomadpy.models.network.ingress import ANY_HOST, Route
from nomadpy.models.nodes.proxy import ProxiedInstance
from nomadpy.server.networking.ingress.job_routes import (
    declaring_blocks,
    former_services,
    job_routes,
)
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.tables.ingress import HostOwners
from nomadpy.state.tables.proxies import no_other_namespace
from nomadpy.state.tables.service_blocks import BlockKey, is_declared_by, service_blocks

MAX_WATCHED = 100
"""The routes to watch individually. Beyond it, any registration or deployment wakes the readers."""


class Claimed(NamedTuple):
    """A route without instances. groups: the job IDs and groups whose allocations serve it."""

    route: Route
    groups: list[tuple[str, str]]


def claimed_routes(reads: Reads, dialects: Sequence[str]) -> list[Claimed]:
    """Return every route by namespace and service, including blocked ones."""
    proxied = reads.proxied_jobs()
    jobs = {(job.namespace, job.id): job for job in proxied}
    if dialects:
        jobs.update(((job.namespace, job.id), job) for job in reads.tagged_jobs())
    declared = [(job, *entry) for job in jobs.values() for entry in job_routes(job, dialects)]
    if not declared:
        return []
    declared.sort(
        key=lambda entry: (entry[2].source != "ingress", entry[0].create_index, entry[0].id)
    )
    groups_by_route: dict[Route, list[tuple[str, str]]] = {}
    decided = [(job, group, route, route.problem) for job, group, route in declared]
    # Only a route from tags can lose its claim here.
    if any(route.source != "ingress" for _, _, route in declared):
        claims = _Claims(reads, proxied)
        decided = [
            (job, group, route, problem or claims.claim(job, replace(route, jobs=())))
            for job, group, route, problem in decided
        ]
    # If /admin loses its claim, the route for / would serve it without its middleware.
    unprotected = {
        (
            job.namespace,
            job.id,
            group,
        ): f'a route of service "{route.service}" that restricts access is blocked'
        for job, group, route, problem in decided
        if problem and not route.problem and route.is_restricted
    }
    for job, group, route, problem in decided:
        sibling = (
            "" if route.source == "ingress" else unprotected.get((job.namespace, job.id, group), "")
        )
        groups_by_route.setdefault(replace(route, jobs=(), problem=problem or sibling), []).append(
            (job.id, group)
        )
    return [
        Claimed(replace(route, jobs=tuple(dict.fromkeys(job for job, _ in groups))), groups)
        for route, groups in sorted(groups_by_route.items(), key=lambda entry: _key(entry[0]))
    ]


def with_instances(reads: Reads, claimed: Claimed) -> Route:
    """Return a route with its healthy instances. Other blocks that register the same service name get no requests."""
    route = claimed.route
    if route.problem:
        return route
    instances = _instances(reads, claimed)
    for former in _former_claims(reads, claimed):
        instances += _instances(reads, former)
    # Withholding must not take a route's last instances, even if the service has others.
    return replace(route, instances=tuple(instances or _instances(reads, claimed, withheld=True)))


def _former_claims(reads: Reads, claimed: Claimed) -> Iterator[Claimed]:
    """Yield the route under each service name that instances from before a stack's update still have."""
    route = claimed.route
    for job_id, group in claimed.groups if route.source == "ingress" else ():
        job = reads.job(route.namespace, job_id)
        if job is None or not is_converted(job.meta) or _is_rolled_out(reads, job):
            continue
        allocs = reads.allocs_by_job(job.namespace, job.id)
        versions = {
            a.job.job_modify_index: a.job for a in allocs if a.job and a.client_status == "running"
        }
        names = {
            name for old in versions.values() for name in former_services(route, job, old, group)
        }
        for name in sorted(names):
            yield Claimed(replace(route, service=name), [(job_id, group)])


def _is_rolled_out(reads: Reads, job: Job) -> bool:
    deployment = reads.latest_deployment(job.namespace, job.id)
    is_current = deployment is not None and deployment.job_version == job.version
    return deployment is None or (is_current and deployment.status == "successful")


def _instances(reads: Reads, claimed: Claimed, *, withheld: bool = False) -> list[ProxiedInstance]:
    route = claimed.route
    groups = frozenset(claimed.groups)
    blocks: dict[tuple[str, int, str], set[BlockKey]] = {}
    instances: list[ProxiedInstance] = []
    for instance in direct_instances(reads, route.namespace, route.service, withheld=withheld):
        alloc = reads.alloc(instance.alloc_id) if instance.alloc_id else None
        if alloc is None or alloc.job is None or (alloc.job_id, alloc.task_group) not in groups:
            continue
        if _may_lead_elsewhere(reads, alloc, route.service, instance.address):
            continue
        canary = alloc.deployment_status is not None and alloc.deployment_status.canary
        if canary and route.source != "ingress" and route.canary_percent == 0:
            continue
        version = (alloc.job_id, alloc.job.job_modify_index, alloc.task_group)
        if version not in blocks:
            current = reads.job(alloc.namespace, alloc.job_id) or alloc.job
            blocks[version] = declaring_blocks(route, current, alloc.job, alloc.task_group)
        if is_declared_by(alloc, instance.id, route.service, blocks[version]):
            instances.append(replace(instance, canary=canary))
    return instances


def auth_instances(reads: Reads, namespace: str, name: str) -> tuple[ProxiedInstance, ...]:
    """Return the healthy instances of a forward auth service. Like a route, it can lead only to the namespace's own tasks."""
    instances = []
    for instance in direct_instances(reads, namespace, name):
        alloc = reads.alloc(instance.alloc_id) if instance.alloc_id else None
        if alloc is None or _may_lead_elsewhere(reads, alloc, name, instance.address):
            continue
        blocks = service_blocks(find_group(alloc.job, alloc.task_group))
        if is_declared_by(
            alloc, instance.id, name, [key for key, block in blocks if not block.meshed]
        ):
            instances.append(instance)
    return tuple(instances)


def _may_lead_elsewhere(reads: Reads, alloc: Allocation, name: str, address: str) -> bool:
    """Whether an instance may come from a service block of the same name that sets `address`, such as the node's loopback."""
    group = find_group(alloc.job, alloc.task_group)
    holders = (group, *(group.tasks or ())) if group is not None else ()
    services = (service for holder in holders for service in holder.services or ())
    if not any(
        service.address and (service.name == name or "${" in service.name) for service in services
    ):
        return False
    resources, endpoint = alloc.allocated_resources, endpoint_of(reads, alloc.id)
    alloc_addresses = [
        port.host_ip for port in (resources.shared.ports if resources else None) or ()
    ]
    alloc_addresses += [
        source.address for source in (endpoint, alloc.network_status) if source is not None
    ]
    return address not in alloc_addresses


def watched_by(claimed: list[Claimed], dialects: Sequence[str]) -> list[Key]:
    """Return the state that the table depends on, other than the proxied jobs. A deployment's promotion changes canaries."""
    keys: list[Key] = [("by", "jobs", "tagged", True), ("table", "namespaces")] if dialects else []
    if len(claimed) > MAX_WATCHED:
        return [*keys, ("table", "services"), ("table", "deployments")]
    for route, _ in claimed:
        keys.append(("by", "services", "name", (route.namespace, route.service)))
        for table in ("deployments", "services"):
            keys += [("by", table, "job", (route.namespace, job)) for job in route.jobs]
    return keys


def wanted_certificates(reads: Reads, dialects: Sequence[str] = ()) -> Iterator[WantedCertificate]:
    """Yield the host names that are served over HTTPS. Where routes disagree, an `ingress` block chooses the certificate."""
    routes = [
        claimed.route for claimed in claimed_routes(reads, dialects) if not claimed.route.problem
    ]
    sources: dict[str, str] = {}
    for route in sorted(routes, key=lambda route: route.source != "ingress"):
        for host in route.hosts:
            if route.certificate is not None and host != ANY_HOST:
                source = sources.setdefault(host, route.certificate)
                for job in route.jobs:
                    yield WantedCertificate(route.namespace, job, host, source)


class _Claims:
    def __init__(self, reads: Reads, proxied: list[Job]) -> None:
        self._reads = reads
        self._owners = HostOwners(proxied)
        self._whole = {
            name.lower()
            for job in proxied
            for service in proxied_services_of(job)
            if service.proxy is not None
            for name in service.proxy.host_names or ()
        }
        self._prefixes: dict[str, Route] = {}
        self._routes: dict[tuple[str, str, int], Route] = {}

    def claim(self, job: Job, route: Route) -> str:
        """Give a route its prefixes, or return why it cannot have them."""
        problem = "" if route.source == "ingress" else next(self._problems(route), "")
        if not problem:
            self._owners.add(job, route.hosts)
            self._routes[_key(route)] = route
            self._prefixes.update(dict.fromkeys(route.prefixes, route))
        return problem

    def _problems(self, route: Route) -> Iterator[str]:
        namespace = self._reads.namespace(route.namespace)
        for host in route.hosts:
            if namespace is not None and (error := host_rule_error(namespace, host)):
                yield error
            if error := self._owners.conflict(route.namespace, host, no_other_namespace):
                yield error
            if host in self._whole:
                yield f'host name "{host}" is in the host_names of a proxy block'
        if self._routes.get(_key(route), route) != route:
            yield "another group or job routes to this service with different settings"
        for prefix in route.prefixes:
            holder = self._prefixes.get(prefix, route)
            if _key(holder) != _key(route):
                yield f'{prefix} is already routed to service "{holder.service}"'


def _key(route: Route) -> tuple[str, str, int]:
    return route.namespace, route.service, route.number
