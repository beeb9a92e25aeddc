"""Proxy.Table: the services that every node proxies, with their healthy instances.

All nodes request the same table, so it is built once per change and shared.
"""

import functools
import hashlib

import msgspec

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.feature_state.network.proxied_services import (
    declared_services,
    named_by_nodes,
    table_entries,
    table_row,
    upstreams_of,
)
from nomadpy.models import calls
from nomadpy.models.network.ingress import closed_route, without_middleware_support
from nomadpy.models.nodes.proxy import LookupGrant, ProxiedService
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import proxies
from nomadpy.server.access.identity.lookup_grants import lookup_grants
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.networking.ingress import node_roles
from nomadpy.server.networking.ingress.blocked import refusing_routes
from nomadpy.server.networking.ingress.named_middleware import Resolver
from nomadpy.server.networking.ingress.route_table import (
    Claimed,
    claimed_routes,
    watched_by,
    with_instances,
)
from nomadpy.server.networking.network.closed_ports import SOURCE_TABLES, watched_endpoints
from nomadpy.server.networking.network.proxy_policy import ProxyPolicy
from nomadpy.server.networking.services import expected_instances
from nomadpy.state.engine.memo import Memo, SingleMemo
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.tables.service_blocks import undeclared_host_port

MAX_WATCHED = 100
"""The maximum number of services to watch individually. Beyond it, any registration wakes the
readers.
"""
_SOURCE_TABLES = ("jobs", "services", "nodes", *SOURCE_TABLES)
_GRANT_TABLES = ("acl_policies", "namespaces")


class Proxies:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._cached_table: tuple[tuple[int, ...], calls.ProxyTable] = ((), calls.ProxyTable())
        self._restricted = services.core.settings.restrict_service_lookups
        self._permissions = SharedRights()
        self._grants: tuple[tuple[int, ...], list[LookupGrant]] = ((), [])
        self._dialects = services.core.settings.ingress_tags
        self._claimed: tuple[tuple[int, ...], list[Claimed]] = ((), [])
        self._entries = SingleMemo(table_entries)
        self._watched = SingleMemo(watched)
        self._claims = SingleMemo(functools.partial(claimed_routes, dialects=self._dialects))
        self._rows = Memo(table_row)
        self._served_routes = Memo(with_instances)
        self._contests = Memo(_contested_nodes)
        # Nodes with an instance on an undeclared port, which another allocation may take or release.
        self._contested: list[str] = []
        self._allocs_index = 0
        self._strict = services.core.settings.strict_network_policy
        self._uses_all_ports = False
        self._keyring = services.keyring
        self._middleware_inputs: list[Key] = []
        self._empty_ports: expected_instances.EmptyPorts = {}
        self._refusing: set[expected_instances.Name] = set()
        services.router.register(proxies.TABLE, self.table)

    async def table(
        self, context: CallContext, request: calls.ProxyTableRequest
    ) -> calls.ProxyTable:
        """Answer when the table differs from the one that the node has."""
        await self._queries.caught_up()
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)

        def read(snapshot: Snapshot) -> Found:
            table = self._table(snapshot)
            if not node_roles.may_serve(snapshot, context.peer):
                table = msgspec.structs.replace(
                    table,
                    mark=f"{table.mark}-excluded",
                    routes=[],
                    floating_peers=[],
                    is_excluded=True,
                )
            # Deleting a row does not raise the index of the remaining ones, so compare the contents.
            changed = table.mark != request.mark
            return Found(index=request.options.min_index + changed, value=table)

        keys = self._watched.get(snapshot) + watched_by(self._routes(snapshot), self._dialects)
        current = self._table(snapshot)
        keys += self._middleware_inputs + expected_instances.watched(self._empty_ports)
        if current.routes or current.services:
            keys += node_roles.WATCHED
        keys += node_roles.watched_for(context.peer)
        keys += [("by", "allocs", "node", node_id) for node_id in self._contested]
        if self._strict:
            keys += watched_endpoints(snapshot) if current.services else []
        if self._uses_all_ports:
            keys += [("table", name) for name in ("allocs", "nodes")]
        if self._restricted:
            keys += [("table", name) for name in _GRANT_TABLES]
        result = await self._queries.find(request.options, keys, read)
        table: calls.ProxyTable = result.value
        if not request.supports_backend_ca and any(route.backend_ca for route in table.routes):
            routes = [closed_route(route) if route.backend_ca else route for route in table.routes]
            table = msgspec.structs.replace(table, routes=routes)
        if request.supports_middleware or not table.routes:
            return table
        return msgspec.structs.replace(table, routes=without_middleware_support(table.routes))

    def _table(self, snapshot: Snapshot) -> calls.ProxyTable:
        indexes = tuple(map(snapshot.table_index, (*_SOURCE_TABLES, "deployments", *_GRANT_TABLES)))
        if any(claimed.route.middleware for claimed in self._routes(snapshot)):
            indexes += (snapshot.table_index("variables"),)
        allocs_index = snapshot.table_index("allocs")
        uses_allocs = self._contested or self._uses_all_ports
        if (
            self._cached_table[0] != indexes
            or (uses_allocs and self._allocs_index != allocs_index)
            or self._refusing != expected_instances.refusing(snapshot, self._empty_ports)
        ):
            rows = self._services(snapshot)
            if self._strict:
                policy = ProxyPolicy(snapshot, rows)
                rows = policy.restricted()
                self._uses_all_ports = policy.uses_all_ports
            lookups = self._lookups(snapshot) if self._restricted else None
            # Without restrictions the mark is the one that older servers compute.
            contents = msgspec.msgpack.encode(rows if lookups is None else (rows, lookups))
            resolver = Resolver(snapshot, self._keyring)
            working = {row.route: row for row in self._routes(snapshot) if not row.route.problem}
            routes = [
                resolver.resolve(route).route if route.middleware else route
                for route in self._served_routes.map(snapshot, working)
            ]
            routes += refusing_routes(
                [claimed.route for claimed in self._routes(snapshot)],
                [host for row in rows for host in row.host_names],
            )
            # A waiting query must also return when it has to watch something else.
            self._middleware_inputs = resolver.watched()
            contents += (
                msgspec.msgpack.encode(self._middleware_inputs) if self._middleware_inputs else b""
            )
            contents += msgspec.msgpack.encode(routes) if routes else b""
            has_ingress = routes or any(row.host_names for row in rows)
            drained = node_roles.drained_nodes(snapshot) if has_ingress else []
            peers = node_roles.floating_peers(snapshot) if has_ingress else []
            contents += msgspec.msgpack.encode((drained, peers)) if drained or peers else b""
            names = {(row.namespace, row.name) for row in rows if not row.meshed}
            names |= {(route.namespace, route.service) for route in routes}
            names |= {
                (route.namespace, name) for route in routes for name, _ in route.auth_instances
            }
            contests = self._contests.map(snapshot, {name: name for name in names})
            self._contested = sorted({node_id for nodes in contests for node_id in nodes})
            self._allocs_index = allocs_index
            mark = hashlib.blake2b(contents, digest_size=16).hexdigest()
            self._cached_table = (
                indexes,
                calls.ProxyTable(
                    mark=mark,
                    services=rows,
                    lookups=lookups,
                    routes=routes,
                    drained_nodes=drained,
                    floating_peers=peers,
                ),
            )
        return self._cached_table[1]

    def _services(self, snapshot: Snapshot) -> list[ProxiedService]:
        rows = self._rows.map(snapshot, self._entries.get(snapshot))
        self._empty_ports = expected_instances.empty_ports(snapshot, rows)
        self._refusing = expected_instances.refusing(snapshot, self._empty_ports)
        return [
            msgspec.structs.replace(row, wait_s=0.0)
            if (row.namespace, row.name) in self._refusing
            else row
            for row in rows
        ]

    def _routes(self, snapshot: Snapshot) -> list[Claimed]:
        indexes = (snapshot.table_index("jobs"), snapshot.table_index("namespaces"))
        if self._claimed[0] != indexes:
            self._claimed = (indexes, self._claims.get(snapshot))
        return self._claimed[1]

    def _lookups(self, snapshot: Snapshot) -> list[LookupGrant]:
        indexes = tuple(map(snapshot.table_index, _GRANT_TABLES))
        if self._grants[0] != indexes:
            self._grants = (indexes, lookup_grants(snapshot, self._permissions))
        return self._grants[1]


def _contested_nodes(reads: Reads, service: tuple[str, str]) -> list[str]:
    rows = reads.services_by_name(*service)
    return [row.node_id for row in rows if undeclared_host_port(reads, row)]


def watched(snapshot: Reads) -> list[Key]:
    """Return the state keys that the table depends on."""
    jobs = snapshot.proxied_jobs()
    services = declared_services(jobs)
    names = {(namespace, service.name): None for namespace, service in services}
    names.update(dict.fromkeys(upstreams_of(jobs)))
    keys: list[Key] = [("by", "jobs", "proxied", True)]
    if any(service.meshed for _, service in services):
        # Nodes report their proxies' addresses.
        keys.append(("table", "nodes"))
    if len(names) > MAX_WATCHED or any(named_by_nodes(jobs)):
        return [*keys, ("table", "services")]
    return [*keys, *(("by", "services", "name", name) for name in names)]
