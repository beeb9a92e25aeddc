"""Query nodes for what the state does not show about a stack. A node that does not respond gives no evidence."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import chain, zip_longest
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeRead
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.models.network.ingress import EXACT, HAPROXY_ATTRIBUTE, Route
from nomadpy.models.network.requests import (
    MAX_LISTED,
    NodeSearchRequest,
    RequestFigures,
    RequestList,
)
from nomadpy.models.nodes.node import is_suspect
from nomadpy.models.stacks.calls import InstanceProbe, UrlProbe
from nomadpy.models.stacks.ports import port_gates, scheme_of
from nomadpy.models.stacks.trial import Page
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import client, releases
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.applications.releases.pages import has_whole_host, targets_of
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.networking.ingress.route_table import claimed_routes
from nomadpy.server.observability.requests.figures import request_figures
from nomadpy.server.observability.requests.listing import list_requests

log = logs.get(__name__)

MAX_URLS = 20
"""A release checks more URLs than this only to include one of each service."""
MAX_SERVICES = 100
_TIMEOUT_S = 3.0
_PROBED_NODES = 2


class NodeQueries:
    """Methods raise no errors."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router

    def routes(self, jobs: Sequence[Job]) -> list[Route]:
        """Return the ingress routes that these jobs serve."""
        keys = {(job.namespace, job.id) for job in jobs}
        claimed = claimed_routes(self._core.snapshot(), self._core.settings.ingress_tags)
        return [
            route
            for route, _ in claimed
            if not route.problem and any((route.namespace, job_id) in keys for job_id in route.jobs)
        ]

    def urls(self, jobs: Sequence[Job]) -> list[str]:
        """Return the URLs of these jobs: their routes, and the published ports that may serve HTTP."""
        return list(dict.fromkeys(chain.from_iterable(self._urls_by_service(jobs))))

    def urls_with_middleware(self, jobs: Sequence[Job]) -> set[str]:
        """Return the URLs for which the ingress itself may return a client error, as it does to ask for a password."""
        return {
            url for route in self.routes(jobs) if route.middleware for url in _route_urls(route)
        }

    def sample_urls(self, jobs: Sequence[Job]) -> list[str]:
        """Return the URLs to check, taking one from each service in turn. Past MAX_SERVICES, later jobs are left out."""
        services = self._urls_by_service(jobs)
        if len(services) > MAX_SERVICES:
            log.warning(
                "a release has too many services to check the URLs of all of them",
                namespace=jobs[0].namespace,
                first_job=jobs[0].id,
                unchecked=len(services) - MAX_SERVICES,
            )
            services = services[:MAX_SERVICES]
        turns = zip_longest(*(urls[:MAX_URLS] for urls in services))
        sample = dict.fromkeys(url for turn in turns for url in turn if url)
        return list(sample)[: max(MAX_URLS, len(services))]

    def _urls_by_service(self, jobs: Sequence[Job]) -> list[list[str]]:
        """Return the URLs of each service that has any, in the order of the jobs. Each published port counts as a service."""
        routes_by_job: dict[str, list[Route]] = defaultdict(list)
        for route in self.routes(jobs):
            for job_id in route.jobs:
                routes_by_job[job_id].append(route)
        services: list[list[str]] = []
        for job in jobs:
            routed: dict[str, list[str]] = defaultdict(list)
            for route in routes_by_job[job.id]:
                routed[route.service] += _route_urls(route)
            services += [urls for urls in routed.values() if urls]
            services += [[url] for url in _port_urls(job)]
        return services

    async def statuses(
        self, urls: Sequence[str], retired: Sequence[str] = (), first_response_s: float = 0.0
    ) -> dict[str, list[int]]:
        """Request URLs from a node, preferably one with an ingress. See `UrlProbe`."""
        if not urls:
            return {}
        nodes = [
            n for n in self._core.snapshot().nodes() if n.status == "ready" and not is_suspect(n)
        ]
        nodes.sort(key=lambda node: HAPROXY_ATTRIBUTE not in (node.attributes or ()))
        for node in nodes[:_PROBED_NODES]:
            probe = UrlProbe(
                node_id=node.id,
                urls=tuple(urls),
                retired=tuple(retired),
                first_response_s=first_response_s,
            )
            try:
                reply = await self._router.call(
                    releases.PROBE, probe, timeout_s=2 * _TIMEOUT_S + first_response_s
                )
            except NomadError as error:
                log.warning(
                    "failed to probe a release's URLs", node_id=node.id, error=error.message
                )
            else:
                return reply.statuses
        return {}

    async def traffic(
        self, namespace: str, services: Collection[str], since_s: int
    ) -> RequestFigures:
        """Return the figures of routed services, from a Unix time until now."""
        return await request_figures(
            self._core,
            self._router,
            namespace,
            services=services,
            since_s=since_s,
            timeout_s=_TIMEOUT_S,
        )

    async def requests(self, namespace: str, services: Sequence[str], after_ns: int) -> RequestList:
        """Return the newest requests to routed services."""
        query = NodeSearchRequest(
            namespace=namespace,
            services=tuple(services),
            after_ns=after_ns,
            until_ns=self._core.clock.now_ns(),
            limit=MAX_LISTED,
        )
        return await list_requests(self._core, self._router, query)

    async def page_statuses(
        self, alloc: Allocation, pages: Sequence[Page], timeout_s: float
    ) -> dict[Page, int]:
        """Request pages directly from an instance. Those that it has no address for are left out."""
        if not (targets := targets_of(self._core.snapshot(), alloc, pages)):
            return {}
        claimed = claimed_routes(self._core.snapshot(), self._core.settings.ingress_tags)
        routes = [route for route, _ in claimed]
        targets = [
            replace(target, has_whole_host=has_whole_host(target.page, routes))
            for target in targets
        ]
        probe = InstanceProbe(node_id=alloc.node_id, targets=tuple(targets), timeout_s=timeout_s)
        try:
            reply = await self._router.call(
                releases.PROBE_INSTANCE, probe, timeout_s=_TIMEOUT_S + timeout_s
            )
        except NomadError as error:
            log.warning(
                "failed to check an instance's pages", alloc_id=alloc.id, error=error.message
            )
            return {}
        return {
            target.page: status for target, status in zip(targets, reply.statuses, strict=False)
        }

    async def ports(self, job: Job) -> dict[str, bool]:
        """Return whether one of a job's instances has opened each port that it declares."""
        for alloc in current_allocations(self._core.snapshot(), job):
            if alloc.client_status == "running":
                checks = await self._read(alloc, client.ALLOC_CHECKS) or {}
                return port_gates(msgspec.convert(list(checks.values()), list[AllocCheckStatus]))
        return {}

    async def has_unreported_exit(self, allocs: Sequence[Allocation]) -> bool:
        """Whether a task that the state lists as running has exited. A busy node reports that seconds later."""
        replies = await asyncio.gather(*(self._read(alloc, client.ALLOC_STATS) for alloc in allocs))
        return any(
            task.state == "running" and name not in (reply.get("Tasks") or ())
            for alloc, reply in zip(allocs, replies, strict=True)
            if reply
            for name, task in (alloc.task_states or {}).items()
        )

    async def _read(
        self, alloc: Allocation, method: Method[NodeRead, Answer]
    ) -> dict[str, Any] | None:
        request = NodeRead(alloc_id=alloc.id, namespace=alloc.namespace)
        try:
            reply = await self._router.call_node(
                alloc.node_id, method, request, timeout_s=_TIMEOUT_S
            )
            body: dict[str, Any] | None = msgspec.json.decode(reply.body)
            return body
        except (NomadError, msgspec.DecodeError) as error:
            log.warning(
                "failed to inspect a release's allocation", alloc_id=alloc.id, error=str(error)
            )
            return None


def _route_urls(route: Route) -> list[str]:
    scheme = "http" if route.certificate is None or not route.redirect else "https"
    return [
        f"{scheme}://{prefix.removesuffix(EXACT)}"
        for prefix in route.prefixes
        if not prefix.startswith(("*", "/"))
    ]


def _port_urls(job: Job) -> list[str]:
    urls = []
    for service in proxied_services_of(job):
        proxy = service.proxy
        is_published = proxy is not None and proxy.publish and proxy.protocol != "udp"
        if proxy and is_published and scheme_of(service.port_label.removeprefix("p")) == "http":
            urls.append(f"http://localhost:{proxy.port}/")
    return urls
