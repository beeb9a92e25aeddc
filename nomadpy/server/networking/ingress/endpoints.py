"""Ingress.ListRoutes: routes with their instances and problems."""

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.network.ingress import IngressRoute, RouteInstance
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import proxies
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.networking.ingress.admission import missing_haproxy, node_problems
from nomadpy.server.networking.ingress.named_middleware import Resolved, Resolver
from nomadpy.server.networking.ingress.node_roles import floating_problems
from nomadpy.server.networking.ingress.route_table import claimed_routes, with_instances
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

_TABLES = ("jobs", "services", "deployments", "nodes", "namespaces", "variables")


class IngressRoutes:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        self._keyring = services.keyring
        self._dialects = services.core.settings.ingress_tags
        services.router.register(proxies.ROUTES, self.list)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List routes by namespace and service. The problems of individual nodes need node:read."""
        visible = visible_to(context, request.options)

        def read(snapshot: Snapshot) -> Found:
            shared = missing_haproxy(snapshot)
            if context.principal.rights.allows("node:read"):
                shared += node_problems(snapshot) + floating_problems(snapshot)
            resolver = Resolver(snapshot, self._keyring)
            api_routes = [
                _api_route(resolver.resolve(with_instances(snapshot, claimed)), shared)
                for claimed in claimed_routes(snapshot, self._dialects)
                if visible.shows(claimed.route)
            ]
            return Found(index=max(map(snapshot.table_index, _TABLES)), value=api_routes)

        keys: list[Key] = [("table", name) for name in _TABLES]
        return await self._queries.answer(request.options, keys, read)


def _api_route(resolved: Resolved, node_errors: list[str]) -> IngressRoute:
    route, problem, names = resolved
    down = [
        f'service "{route.service}" returns 503, because its forward auth service "{name}" has no healthy instance'
        for name, instances in route.auth_instances
        if not instances
    ]
    return IngressRoute(
        namespace=route.namespace,
        service=route.service,
        source=route.source,
        jobs=list(route.jobs),
        prefixes=list(route.prefixes),
        status="blocked"
        if problem
        else "auth down"
        if down
        else "ready"
        if route.instances
        else "no instances",
        problems=[problem] if problem else down + node_errors,
        middleware=names,
        instances=[
            RouteInstance(
                alloc_id=instance.alloc_id,
                node_id=instance.node_id,
                address=instance.address,
                port=instance.port,
                canary=instance.canary,
            )
            for instance in route.instances
        ],
    )
