"""Check a submitted job's routes against the tags of other jobs, and against the nodes that would serve them."""

from __future__ import annotations

from collections.abc import Sequence

from nomadpy.acl.host_rules import host_rule_error
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.jobs.job import Job
from nomadpy.models.network.ingress import HAPROXY_ATTRIBUTE, PROBLEMS_ATTRIBUTE, Route
from nomadpy.models.nodes.host_ports import host_names
from nomadpy.server.deployments.canary_errors import unused_limits
from nomadpy.server.ingress.job_routes import job_routes
from nomadpy.server.ingress.route_table import claimed_routes
from nomadpy.state.reads import Reads
from nomadpy.state.schema import WEB_CERTIFICATES
from nomadpy.state.tables.ingress import HostOwners
from nomadpy.state.tables.proxies import MayRead

MAX_LISTED = 3
"""The nodes whose problems are listed."""


def tag_conflicts(
    reads: Reads, job: Job, namespace: Namespace, dialects: Sequence[str], may_read: MayRead
) -> list[str]:
    """Return why a job cannot have its host names, where tags are involved on either side."""
    if not dialects:
        return []
    tagged = [
        host
        for _, route in job_routes(job, dialects)
        if route.source != "ingress" and not route.problem
        for host in route.hosts
    ]
    hosts = dict.fromkeys((*tagged, *host_names(job)))
    if not hosts:
        return []
    owners = HostOwners(reads.proxied_jobs())
    for route, _ in claimed_routes(reads, dialects):
        holder = reads.job(route.namespace, route.jobs[0])
        if holder is not None and not route.problem:
            owners.add(holder, route.hosts)
    found = (
        host_rule_error(namespace, host) or owners.conflict(job.namespace, host, may_read)
        for host in hosts
    )
    return list(filter(None, found))


def route_warnings(reads: Reads, job: Job, dialects: Sequence[str]) -> list[str]:
    """Return the job's blocked routes, and whether some nodes cannot serve the others."""
    routes = [one.route for one in job_routes(job, dialects)]
    found = [
        f'the {route.source} tags of service "{route.service}" create no route: {route.problem}'
        for route in routes
        if route.problem
    ]
    found += filter(None, (missing_certificate(reads, route) for route in routes))
    if not all(route.problem for route in routes):
        found += missing_haproxy(reads)
    return [*found, *unused_limits(job)]


def missing_certificate(reads: Reads, route: Route) -> str:
    """Return a warning if the route names an uploaded certificate that does not exist."""
    name = route.certificate
    if not name or name in ("acme", "cluster"):
        return ""
    if reads.rows(WEB_CERTIFICATES).get((route.namespace, "uploaded", name)) is not None:
        return ""
    return (
        f'HTTPS for service "{route.service}" fails until certificate "{name}" is uploaded: run '
        '`nomadpy ingress certificate upload`, or set certificate to "acme" or "cluster"'
    )


def missing_haproxy(reads: Reads) -> list[str]:
    """Return a warning if some ready nodes cannot serve routes."""
    ready = [node for node in reads.nodes() if node.status == "ready"]
    count = sum(HAPROXY_ATTRIBUTE not in (node.attributes or {}) for node in ready)
    if not count:
        return []
    return [
        f"{count} of {len(ready)} nodes do not serve ingress routes: install HAProxy 2.6 or later "
        "on the nodes that receive web traffic"
    ]


def node_problems(reads: Reads) -> list[str]:
    """Return what ready nodes report about their HAProxy."""
    found = [
        f"node {node.name}: {problem}"
        for node in reads.nodes()
        if node.status == "ready" and (problem := (node.attributes or {}).get(PROBLEMS_ATTRIBUTE))
    ]
    more = len(found) - MAX_LISTED
    return found[:MAX_LISTED] + ([f"{more} more nodes report problems"] if more > 0 else [])
