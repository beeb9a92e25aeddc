"""The aiohttp application and its route table."""

from collections.abc import Awaitable, Callable, Iterable

from aiohttp import web

from nomadpy.api import ui
from nomadpy.api.audit import AuditLog
from nomadpy.api.context import AnyRoute, Api, ApiConfig
from nomadpy.api.cross_site import (
    CORS_HEADERS,
    allowed_origin_headers,
    is_allowed_origin,
    pages_may_use,
)
from nomadpy.api.dispatch import ENTRY_KEY, Entry
from nomadpy.api.local import LocalNode
from nomadpy.api.messages import Request, UntypedResponse
from nomadpy.api.process_metrics import process_gauges
from nomadpy.api.routes import (
    acl,
    agent,
    agent_control,
    alerts,
    allocations,
    backups,
    client,
    cluster_network,
    cluster_settings,
    csi,
    deployments,
    directories,
    evaluations,
    events,
    faults,
    frameworks,
    images,
    inspection,
    job_logs,
    job_policies,
    jobs,
    joining,
    kv,
    log_export,
    logins,
    monitor,
    moving,
    namespaces,
    node_identities,
    nodes,
    openapi,
    operator,
    quotas,
    recommendations,
    releases,
    run_files,
    run_logs,
    runs,
    scaling,
    scheduler,
    search,
    service_registrations,
    status,
    trust,
    usage,
    variables,
    volumes,
    web_certificates,
    web_permissions,
)
from nomadpy.api.routing import ANY_PATH
from nomadpy.api.web_operations import WebOperations
from nomadpy.rpc.acl_guard import Guard
from nomadpy.rpc.caller import Caller

_MODULES = (
    job_logs,
    job_policies,
    jobs,
    joining,
    trust,
    nodes,
    node_identities,
    allocations,
    evaluations,
    inspection,
    faults,
    frameworks,
    log_export,
    moving,
    events,
    deployments,
    directories,
    client,
    cluster_network,
    agent,
    agent_control,
    operator,
    namespaces,
    quotas,
    recommendations,
    openapi,
    run_files,
    run_logs,
    runs,
    releases,
    scheduler,
    scaling,
    search,
    status,
    usage,
    kv,
    images,
    alerts,
    backups,
    cluster_settings,
    web_certificates,
    variables,
    volumes,
    acl,
    logins,
    monitor,
    csi,
    service_registrations,
)


def create_app(
    caller: Caller,
    local: LocalNode,
    config: ApiConfig,
    *,
    more_routes: Iterable[AnyRoute] | None = None,
    audit: AuditLog | None = None,
    guard: Guard | None = None,
    admit: Callable[[Api, Request], Awaitable[None]] | None = None,
) -> web.Application:
    """Build the application.

    `more_routes` replace the web UI. `guard` checks the tokens of requests that this agent answers locally; None disables that.
    See Api for `audit` and `admit`. Handlers reach the cluster only through `caller`, and use `local` for this agent's own
    state.
    """
    api = Api(caller=caller, local=local, config=config, audit=audit, guard=guard, admit=admit)
    app = web.Application(client_max_size=config.max_body_bytes)
    rows = [route for module in _MODULES for route in module.ROUTES]
    if more_routes is None:
        operations = WebOperations(api, rows)
        app.on_cleanup.append(operations.close)
        more_routes = [web_permissions.ROUTE, *ui.ROUTES, operations.route]
    entry = Entry(api, [*rows, *more_routes])
    app[ENTRY_KEY] = entry
    app.router.add_route("*", ANY_PATH, entry.from_aiohttp)

    async def add_headers(request: web.Request, response: web.StreamResponse) -> None:
        if isinstance(response, UntypedResponse):
            response.headers.popall("Content-Type", None)
        response.headers.extend(config.response_headers)
        if "Origin" not in request.headers:
            return
        if is_allowed_origin(config, request):
            for name, value in allowed_origin_headers(request).items():
                response.headers.setdefault(name, value)
            response.headers["Vary"] = "Accept-Encoding, Origin"
        elif pages_may_use(api, request) and CORS_HEADERS[0][0] not in response.headers:
            response.headers.extend(CORS_HEADERS)
            response.headers["Vary"] = "Accept-Encoding, Origin"

    app.on_response_prepare.append(add_headers)
    local.metrics.collect_with(process_gauges)
    return app
