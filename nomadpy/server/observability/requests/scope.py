"""Find the services, nodes and period that a query about requests covers. Pure."""

from collections.abc import Collection, Sequence

from nomadpy.models.network.ingress import EXACT, HAPROXY_ATTRIBUTE, Route
from nomadpy.models.nodes.node import Node
from nomadpy.server.networking.ingress.job_routes import job_routes
from nomadpy.state.reads import Reads

MAX_URLS = 10


def routes_by_service(
    reads: Reads,
    dialects: Sequence[str],
    namespace: str,
    jobs: Collection[str] = (),
    services: Collection[str] = (),
) -> dict[str, list[Route]]:
    """Return the routes of these jobs and services, or of the whole namespace if neither is given."""
    candidates = (*reads.proxied_jobs(), *(reads.tagged_jobs() if dialects else ()))
    routed_jobs = {job.id: job for job in candidates if job.namespace == namespace}
    selects_all = not jobs and not services
    routes: dict[str, list[Route]] = {}
    for job_id, job in sorted(routed_jobs.items()):
        for _, route in job_routes(job, dialects):
            if selects_all or job_id in jobs or route.service in services:
                routes.setdefault(route.service, []).append(route)
    return dict(sorted(routes.items()))


def jobs_of(routes: Sequence[Route]) -> list[str]:
    """Return the IDs of the jobs that declare some routes."""
    return sorted({job_id for route in routes for job_id in route.jobs})


def urls_of(routes: Sequence[Route]) -> list[str]:
    """Return the first URLs of some routes, without ports, which can differ between nodes."""
    urls = (
        ("http://" if route.certificate is None else "https://")
        + prefix.removesuffix(EXACT).rstrip("/")
        for route in routes
        for prefix in route.prefixes
    )
    return list(dict.fromkeys(urls))[:MAX_URLS]


def ingress_nodes(reads: Reads) -> list[Node]:
    """Return the nodes that can serve routes."""
    return [node for node in reads.nodes() if HAPROXY_ATTRIBUTE in (node.attributes or ())]


def history_start_ns(reads: Reads, namespace: str) -> int:
    """Return the time before which requests belonged to a deleted namespace of the same name."""
    row = reads.namespace(namespace)
    return (row.history_start or 0) if row else 0
