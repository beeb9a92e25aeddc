"""Requests.*: the figures and the list of a namespace's ingress requests. Any server can respond."""

import math

from msgspec.structs import replace

from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.network.requests import NodeSearchRequest, RequestFigures
from nomadpy.models.usage import UsageRead
from nomadpy.rpc.authorization import namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import requests as methods
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.observability.requests import parameters, scope
from nomadpy.server.observability.requests.connections import open_connections
from nomadpy.server.observability.requests.figures import request_figures
from nomadpy.server.observability.requests.in_progress import RequestsInProgress
from nomadpy.server.observability.requests.listing import SETTLE_NS, list_requests
from nomadpy.server.observability.requests.releases import release_marks
from nomadpy.server.observability.usage.fan_out import without_names
from nomadpy.server.observability.usage.parameters import names

HISTORY_POINTS = 60


class RequestEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        self._keyring = services.keyring
        services.router.register(methods.FIGURES, self.figures)
        services.router.register(methods.LIST, self.list)
        in_progress = RequestsInProgress(services.core, services.router)
        services.router.register(methods.IN_PROGRESS, in_progress.query)

    async def figures(self, context: CallContext, request: UsageRead) -> Answer:
        """Return rates, errors and latencies. Paths need read-logs."""
        namespace = _single_namespace(request)
        now_s = self._core.clock.now_ns() // SECOND
        since_s, until_s = parameters.period_s(request.flags, now_s)
        figures = await request_figures(
            self._core,
            self._router,
            namespace,
            jobs=names(request.jobs, "job"),
            services=names(request.services, "service"),
            since_s=since_s,
            until_s=until_s,
            step_s=math.ceil(((until_s or now_s) - since_s) / HISTORY_POINTS) or 1,
        )
        job_ids = {job_id for service in figures.services for job_id in service.jobs}
        job_ids.update(request.jobs)
        marks = release_marks(self._keyring, self._core.snapshot(), namespace, sorted(job_ids))
        in_period = [mark for mark in marks if figures.since <= mark.time // SECOND < figures.until]
        figures = replace(figures, releases=in_period)
        if not context.principal.rights.allows("namespace:read-logs", namespace):
            figures = _without_paths(figures)
        elif stuck := {job_id for row in figures.services if row.stuck for job_id in row.jobs}:
            connections = await open_connections(self._core, self._router, namespace, stuck)
            figures = replace(figures, connections=connections)
        if not context.principal.rights.allows("node:read"):
            figures = replace(figures, unreachable=without_names(figures.unreachable))
        return written(figures)

    async def list(self, context: CallContext, request: UsageRead) -> Answer:
        """Return the newest requests that match the filters."""
        namespace = _single_namespace(request)
        state = self._core.snapshot()
        flags = request.flags
        settled_ns = self._core.clock.now_ns() - SETTLE_NS
        since_s, until_s = parameters.period_s(flags, self._core.clock.now_ns() // SECOND)
        after_ns = parameters.cursor_ns(flags["after"]) if flags.get("after") else since_s * SECOND
        routes = scope.routes_by_service(
            state,
            self._core.settings.ingress_tags,
            namespace,
            names(request.jobs, "job"),
            names(request.services, "service"),
        )
        query = NodeSearchRequest(
            namespace=namespace,
            services=tuple(routes),
            after_ns=max(after_ns, scope.history_start_ns(state, namespace)),
            until_ns=settled_ns if until_s is None else until_s * SECOND,
            limit=parameters.limit(flags),
            statuses=parameters.statuses(flags),
            path=parameters.path(flags),
            min_latency_ms=parameters.min_latency_ms(flags),
        )
        listed = await list_requests(self._core, self._router, query)
        if not context.principal.rights.allows("node:read"):
            listed = replace(listed, unreachable=without_names(listed.unreachable))
        return written(listed)


def _single_namespace(request: UsageRead) -> str:
    if (namespace := namespace_of(request)) == ALL_NAMESPACES:
        raise InvalidRequestError("specify a single namespace instead of *")
    return namespace


def _without_paths(figures: RequestFigures) -> RequestFigures:
    services = [
        replace(
            service,
            stuck_paths=[],
            failing_paths=[],
            slowest_paths=[],
            busiest_paths=[],
            failing_clients=[],
        )
        for service in figures.services
    ]
    return replace(figures, services=services, paths_hidden=True)
