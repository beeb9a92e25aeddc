"""Check a submitted job's routes against the tags of other jobs, and against the nodes that would serve them."""

import functools
from collections.abc import Iterable, Sequence

from nomadpy.acl.host_rules import host_rule_error
from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.jobs.job import Job, all_services
from nomadpy.models.jobs.service import Service
from nomadpy.models.network.addresses import is_public
from nomadpy.models.network.ingress import (
    EXCLUDED_ATTRIBUTE,
    HAPROXY_ATTRIBUTE,
    POOL_META,
    PROBLEMS_ATTRIBUTE,
    UNVERIFIED_BACKEND_TAG,
    Route,
)
from nomadpy.models.network.middleware import DEFINITIONS, plain_name
from nomadpy.models.network.overlay import NAT_ATTRIBUTE, TUNNELED_PORTS_ATTRIBUTE
from nomadpy.models.network.perimeter import dynamic_labels
from nomadpy.models.nodes.host_ports import host_names
from nomadpy.server.kernel.extensions import AdmissionRule, Submission
from nomadpy.server.networking.ingress.job_routes import (
    job_routes,
    routed_host_names,
    with_tags_version,
)
from nomadpy.server.networking.ingress.named_middleware import missing_variable
from nomadpy.server.networking.ingress.route_table import claimed_routes
from nomadpy.server.networking.ingress.tags import NO_ACME, is_ignored
from nomadpy.server.workloads.deployments.canary_errors import unused_limits
from nomadpy.state.reads import Reads
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.host_name_quota import host_name_quota_errors
from nomadpy.state.tables.ingress import HostOwners
from nomadpy.state.tables.proxies import MayRead
from nomadpy.state.tables.service_blocks import has_own_network, service_blocks

MAX_LISTED = 3
"""The nodes whose problems are listed."""
_UNENCRYPTED = (
    'if service "{}" runs on a node with a public address or behind NAT, its requests from other nodes are not '
    'encrypted; set mode = "bridge" in its network block to send them through WireGuard'
)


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
    errors = (
        host_rule_error(namespace, host) or owners.conflict(job.namespace, host, may_read)
        for host in hosts
    )
    return list(filter(None, errors))


def with_translated_tags(
    reads: Reads, job: Job, namespace: Namespace, dialects: Sequence[str], may_read: MayRead
) -> tuple[Job, list[str]]:
    """Return the job as `with_tags_version` marks it, and warnings.

    A job that is accepted with blocked routes is not rejected for the host names that unblocking them would claim.
    """
    marked = with_tags_version(
        job, dialects, (namespace.meta or {}).get("traefik_default_rule", "")
    )
    previous = reads.job(job.namespace, job.id)
    if not marked.traefik_tags_version or (previous and previous.traefik_tags_version):
        return marked, []
    errors = tag_conflicts(reads, marked, namespace, dialects, may_read)
    errors += host_name_quota_errors(reads, marked, functools.partial(routed_host_names, dialects))
    return (with_tags_version(job, (), "") if errors else marked), errors


def unverified_backend_errors(reads: Reads, job: Job) -> list[str]:
    """Reject HTTPS to instances without a CA, unless the service opts out or is already deployed that way."""
    previous = reads.job(job.namespace, job.id)
    deployed = {service.name for service in _unverified_services(previous)} if previous else set()
    return [
        f'the ingress cannot verify the certificates of service "{service.name}": set backend_ca in its '
        f'ingress block, or to accept any certificate, add the tag "{UNVERIFIED_BACKEND_TAG}"'
        for service in _unverified_services(job)
        if service.name not in deployed and UNVERIFIED_BACKEND_TAG not in (service.tags or ())
    ]


def _unverified_services(job: Job) -> list[Service]:
    return [
        service
        for group in job.task_groups or ()
        for _, service in service_blocks(group)
        if (block := service.ingress) and block.protocol == "https" and block.backend_ca is None
    ]


def route_warnings(reads: Reads, job: Job, dialects: Sequence[str]) -> list[str]:
    """Return the job's blocked routes, and whether some nodes cannot serve the others."""
    if not any(map(all_services, job.task_groups or ())):
        return []
    routes = [declared.route for declared in job_routes(job, dialects)]
    warnings = [
        f'the ingress block of service "{route.service}" is blocked: {route.problem}'
        if route.source == "ingress"
        else f'the {route.source} tags of service "{route.service}" create no route: {route.problem}'
        for route in routes
        if route.problem
    ]
    warnings += filter(None, (missing_certificate(reads, route) for route in routes))
    warnings += dict.fromkeys(
        f'the ingress does not verify the certificates of service "{route.service}"; set backend_ca in an ingress block'
        for route in routes
        if route.https and not route.backend_ca and not route.problem
    )
    warnings += map(_UNENCRYPTED.format, _outside_tunnel(reads, job, dialects))
    if not all(route.problem for route in routes):
        warnings += missing_haproxy(reads)
    if any(route.http2 and not route.problem for route in routes):
        warnings += _outdated_for_grpc(reads)
    return [*warnings, *middleware_warnings(reads, job, dialects), *unused_limits(job)]


def unencrypted_errors(reads: Reads, job: Job, dialects: Sequence[str]) -> list[str]:
    """Reject plain requests between public addresses, unless the cluster allows them or the service is already deployed that way."""
    network = cluster_network(reads)
    if not network.enabled or network.allow_unencrypted:
        return []
    previous = reads.job(job.namespace, job.id)
    deployed = _outside_tunnel(reads, previous, dialects) if previous else []
    names = _outside_tunnel(reads, job, dialects)
    return [_UNENCRYPTED.format(name) for name in names if name not in deployed]


def _outside_tunnel(reads: Reads, job: Job, dialects: Sequence[str]) -> list[str]:
    """Return the services that other nodes may reach over a public address.

    A tunnel leads to a host's dynamic ports only if its node offers that, and never to a static port.
    """
    if reads.node_count() < 2 or not any(map(all_services, job.task_groups or ())):
        return []
    routes = (declared.route for declared in job_routes(job, dialects))
    routed = {route.service for route in routes if not (route.https or route.problem)}
    is_dynamic = {
        service.name: service.port_label in dynamic_labels(group)
        for group in job.task_groups or ()
        for _, service in service_blocks(group)
        if (service.name in routed or service.proxy)
        and service.sidecar is None
        and not has_own_network(group)
    }
    if not is_dynamic:
        return []
    exposed = [
        attributes
        for node in reads.nodes()
        if NAT_ATTRIBUTE in (attributes := node.attributes or {})
        or is_public(attributes.get("unique.network.ip-address", ""))
    ]
    return [
        name
        for name in sorted(is_dynamic)
        if any(not (is_dynamic[name] and TUNNELED_PORTS_ATTRIBUTE in node) for node in exposed)
    ]


def middleware_warnings(reads: Reads, job: Job, dialects: Sequence[str]) -> list[str]:
    """Return the named middleware and the variables that a job's routes lack, and their weak password hashes."""
    warnings = []
    for _, route in job_routes(job, dialects):
        for block in route.middleware:
            paths = [DEFINITIONS + plain_name(name) for name in block.use or ()]
            paths += [block.basic_auth.variable] if block.basic_auth else []
            warnings += [
                f'service "{route.service}" returns 503: {missing_variable(path, job.namespace)}'
                for path in paths
                if path and reads.variable(job.namespace, path) is None
            ]
            users = (block.basic_auth.users or []) if block.basic_auth else []
            if any(not user.partition(":")[2].startswith("$2") for user in users):
                warnings.append(
                    f'the job stores the MD5 or SHA-1 password hashes of service "{route.service}", '
                    "which are easy to crack; create them with `htpasswd -nB`, or store them in a variable"
                )
    return list(dict.fromkeys(warnings))


def traefik_warnings(job: Job, *, has_acme: bool) -> list[str]:
    """Return the Traefik tags that do not have their usual effect."""
    warnings = []
    for group in job.task_groups or ():
        for _, service in service_blocks(group):
            tags = [] if service.ingress else service.tags or []
            if ignored := [tag.partition("=")[0][:120] for tag in tags if is_ignored(tag)]:
                warnings.append(
                    f'these tags of service "{service.name}" have no effect: {", ".join(ignored)}'
                )
            if not has_acme and any(".tls.certresolver=" in tag.lower() for tag in tags):
                warnings.append(f'service "{service.name}" names a certresolver, but {NO_ACME}')
    return warnings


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
    everyone = [node for node in reads.nodes() if node.status == "ready"]
    ready = [node for node in everyone if EXCLUDED_ATTRIBUTE not in (node.attributes or {})]
    if everyone and not ready:
        return [
            "no node serves ingress routes, because all of them joined with a pool's token: "
            f'set {POOL_META} = "true" in the meta block of a pool that may have the sites\' keys'
        ]
    count = sum(HAPROXY_ATTRIBUTE not in (node.attributes or {}) for node in ready)
    if not count:
        return []
    return [
        f"{count} of {len(ready)} nodes do not serve ingress routes: install HAProxy 2.6 or later "
        "on the nodes that receive web traffic"
    ]


def _outdated_for_grpc(reads: Reads) -> list[str]:
    versions = [
        (node.attributes or {}).get(HAPROXY_ATTRIBUTE, "")
        for node in reads.nodes()
        if node.status == "ready"
    ]
    if not (count := sum(version.startswith(("2.", "3.0.", "3.1.")) for version in versions)):
        return []
    return [
        f"{count} of {len(versions)} nodes have an HAProxy older than 3.2, which can turn the status of a gRPC stream into "
        "CANCELLED if the server ends it while the client is still sending: upgrade HAProxy if you use such streams"
    ]


def node_problems(reads: Reads) -> list[str]:
    """Return what ready nodes report about their HAProxy."""
    problems = [
        f"node {node.name}: {problem}"
        for node in reads.nodes()
        if node.status == "ready" and (problem := (node.attributes or {}).get(PROBLEMS_ATTRIBUTE))
    ]
    omitted = len(problems) - MAX_LISTED
    return problems[:MAX_LISTED] + (
        [f"{omitted} more nodes report problems"] if omitted > 0 else []
    )


def middleware_problem(reads: Reads, job: Job) -> str:
    """Return the first of a stored job's `middleware_warnings`, or ""."""
    dialects = ("traefik",) if job.traefik_tags_version else ()
    return next(iter(middleware_warnings(reads, job, dialects)), "")


class RouteRule(AdmissionRule):
    """Applies to a job's ingress blocks and load balancer tags."""

    def translate(self, job: Job, submission: Submission) -> tuple[Job, list[str]]:
        """See AdmissionRule."""
        dialects = submission.settings.ingress_tags
        return with_translated_tags(
            submission.snapshot, job, submission.namespace, dialects, submission.may_read
        )

    def errors(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        names_of = functools.partial(routed_host_names, submission.settings.ingress_tags)
        yield from host_name_quota_errors(submission.snapshot, job, names_of)
        yield from unverified_backend_errors(submission.snapshot, job)
        yield from unencrypted_errors(submission.snapshot, job, submission.settings.ingress_tags)

    def conflicts(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        dialects = submission.settings.ingress_tags
        return tag_conflicts(
            submission.snapshot, job, submission.namespace, dialects, submission.may_read
        )

    def warnings(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        settings = submission.settings
        snapshot = submission.snapshot
        yield from route_warnings(snapshot, job, settings.ingress_tags)
        if "traefik" in settings.ingress_tags:
            accepts_terms = snapshot.rows(CLUSTER_SETTINGS).get("acme.accept_terms")
            yield from traefik_warnings(job, has_acme=bool(settings.acme or accepts_terms))
