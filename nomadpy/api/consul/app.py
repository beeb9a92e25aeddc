"""The Consul API's route table, and the checks that every request passes."""

import asyncio
import contextlib
from collections.abc import Iterable

from aiohttp import web

from nomadpy.api.audit import Caller
from nomadpy.api.consul import agent, catalog, kv, sessions, status, txn
from nomadpy.api.consul.browsers import reject_web_pages
from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.consul.callers import anonymous_catalog_denial, identify, require_access, token_of
from nomadpy.api.consul.context import ConsulApi
from nomadpy.api.consul.errors import error_response, unsupported_route
from nomadpy.api.context import Api, Route
from nomadpy.api.dispatch import ENTRY_KEY, Entry
from nomadpy.api.errors import refusal_reason, text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.routing import ANY_PATH
from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.nodes.proxy import DEFAULT_DATACENTER
from nomadpy.rpc.methods.catalog import DATACENTERS
from nomadpy.runtime.errors import InvalidRequestError, NomadError, PermissionDeniedError

MAX_BODY_BYTES = 1024 * 1024

ROUTES: tuple[ConsulRoute, ...] = (
    *agent.ROUTES,
    *catalog.ROUTES,
    *kv.ROUTES,
    *sessions.ROUTES,
    *status.ROUTES,
    *txn.ROUTES,
)

# Clients attach their query options to every request. Results are never cached, so `cached` is always satisfied.
_COMMON_PARAMETERS = frozenset(
    ("cached", "consistent", "dc", "index", "ns", "partition", "pretty", "stale", "token", "wait")
)


def create_consul_app(api: ConsulApi) -> web.Application:
    """Build the application for one listener."""
    app = web.Application(client_max_size=api.config.max_body_bytes)
    routes = [*(_checked(api, route) for route in ROUTES), *_fallbacks(ROUTES)]
    entry = app[ENTRY_KEY] = _ConsulEntry(api, routes)
    app.router.add_route("*", ANY_PATH, entry.from_aiohttp)
    return app


class _ConsulEntry(Entry):
    """Dispatches like the main API, with Consul's error forms. Each route checks its own requests."""

    metric_prefix = "nomad.consul.http"

    def __init__(self, api: ConsulApi, routes: Iterable[Route]) -> None:
        super().__init__(api, routes)
        self._consul = api

    def is_audited(self, request: Request) -> bool:
        is_secret = self.api.audit is not None and request.path.startswith("/v1/kv/")
        return is_secret or super().is_audited(request)

    async def caller_of(self, request: Request) -> Caller:
        # The route identifies the caller again, and reports the error.
        with contextlib.suppress(NomadError):
            identity = await identify(self._consul, request)
            return identity.token, identity.namespace
        return await super().caller_of(request)

    async def admit(self, request: Request) -> Api:  # noqa: ARG002
        return self.api

    def error_response(self, error: NomadError) -> Reply:
        workload = self._consul.workload
        if isinstance(error, PermissionDeniedError) and workload and workload.report_denial:
            workload.report_denial(refusal_reason(error) or error.message)
        return error_response(error)


def _checked(api: ConsulApi, route: ConsulRoute) -> Route:
    supported = _COMMON_PARAMETERS.union(route.parameters)
    local_names = (None, "", api.settings.datacenter, DEFAULT_DATACENTER)

    async def handle(_: Api, request: Request) -> Reply:
        identity = await identify(api, request)
        if identity.is_anonymous or identity.token != token_of(request):
            reject_web_pages(request, api.settings.node_name)
        if request.rel_url.raw_query_string:
            _check_parameters(request, supported)
        require_access(api, identity, route.access)
        if api.writes is not None and request.method != "GET":
            # An allocation has a listener, and therefore a limit, of its own.
            client = "" if api.workload else identity.token or getattr(request, "remote", "")
            api.writes.take(client, asyncio.get_running_loop().time())
        call = Call(api, request, identity)
        if request.query.get("dc") not in local_names and "dc" not in route.parameters:
            await _check_datacenter(call)
        try:
            return await route.handler(call)
        except PermissionDeniedError as error:
            if identity.is_anonymous and route.access == "catalog:read":
                raise anonymous_catalog_denial(identity.namespace) from error
            raise

    return Route(route.methods, route.path, handle, fast_writes=True)


def _check_parameters(request: Request, supported: frozenset[str]) -> None:
    query = request.query
    for name in query:
        if name not in supported:
            raise InvalidRequestError(
                f"Query parameter {name[:64]!a} is not supported on this route; remove it"
            )
    if query.get("partition", "") not in ("", "default"):
        raise InvalidRequestError('Admin partitions are not supported; only "default" exists')


async def _check_datacenter(call: Call) -> None:
    """Have the servers reject a `dc` that is not in this region."""
    options = QueryOptions(namespace=call.identity.namespace, token=call.identity.token)
    request = calls.Read(options=options, flags={"dc": call.request.query["dc"]})
    await call.api.caller.call(DATACENTERS, request)


def _fallbacks(routes: Iterable[ConsulRoute]) -> list[Route]:
    """Return the routes for unsupported methods and paths."""
    methods: dict[str, list[str]] = {}
    for route in routes:
        methods.setdefault(route.path, []).extend(route.methods.split())

    def wrong_method(path: str) -> Route:
        async def handle(_: Api, request: Request) -> Reply:
            allowed = {"Allow": ",".join(["OPTIONS", *methods[path]])}
            if request.method == "OPTIONS":
                return text_response(200, "", allowed)
            return text_response(405, f"method {request.method} not allowed", allowed)

        return Route("*", path, handle)

    async def unsupported(api: Api, request: Request) -> Reply:
        has_acls = api.guard is not None and api.guard.required
        if not has_acls and request.path.startswith(("/v1/acl/", "/v1/agent/token/")):
            # Clients conclude from this that they need no token.
            return text_response(401, "ACL support disabled")
        return unsupported_route(request)

    async def banner(_: Api, _request: Request) -> Reply:
        # Scripts and health checks poll this to find out whether the agent is up.
        return text_response(200, "Consul Agent")

    async def add_slash(_: Api, request: Request) -> Reply:
        # Clients read 404 as "no keys". Only reads are redirected, so that no typo deletes every key.
        location = f"/v1/kv/?{request.rel_url.raw_query_string}".removesuffix("?")
        return text_response(301, "", {"Location": location})

    return [
        *map(wrong_method, methods),
        Route("GET HEAD", "/", banner),
        Route("GET", "/v1/kv", add_slash),
        Route("*", "/{path:.*}", unsupported),
    ]
