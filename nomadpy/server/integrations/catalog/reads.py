"""Catalog.* reads: Consul's catalog, health and agent listings, with blocking queries and filters."""

import functools
import hashlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from nomadpy.acl.compiled import service_place
from nomadpy.acl.principal import Principal
from nomadpy.feature_state.catalog import claims, sharing
from nomadpy.feature_state.catalog.schema import CATALOG_NODES, NAME_CLAIMS, SHARES
from nomadpy.models import calls
from nomadpy.models.consul.catalog import (
    CLUSTER_SERVICES,
    SERF_HEALTH,
)
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.models.network.secret_tags import SECRET_TAGS_FORMAT
from nomadpy.models.nodes.proxy import DEFAULT_DATACENTER
from nomadpy.rpc.authorization import namespace_of, require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import catalog
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.integrations.catalog import wire
from nomadpy.server.integrations.catalog.servers import ServerList
from nomadpy.server.integrations.catalog.view import Host, View
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads import filter_expression
from nomadpy.server.kernel.reads.filter_values import SlowMatchError
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.list_pacing import Steps
from nomadpy.server.kernel.reads.listing import COMPARISONS, STEP, beside_the_loop
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.response_cache import Body, SharedBodies, encode
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

TABLES = tuple(
    spec.name
    for spec in (
        schema.SERVICES,
        schema.SERVICE_DETAILS,
        NAME_CLAIMS,
        SHARES,
        schema.NODES,
        CATALOG_NODES,
    )
)
"""Everything that the view depends on."""
_NODE_TABLES = (schema.NODES.name, CATALOG_NODES.name, SHARES.name)
MAX_FLAG_VALUES = 64
_SERVICE_READERS = ("service:read", "service:write")


class _Query:
    """One request's view, and the flags that narrow it."""

    def __init__(self, view: View, request: calls.Read) -> None:
        """Raises InvalidRequestError."""
        self.view, self.id, self.flags = view, request.id, request.flags
        self._tags = {tag.lower() for tag in _values(request, "tag")}
        self._meta = [pair.partition(":")[::2] for pair in _values(request, "node-meta")]
        self._datacenter = _datacenter(view, request.flags.get("dc", ""))

    def on(self, node: wire.Node) -> bool:
        """Whether a node matches `dc` and `node-meta`."""
        meta = node.meta or {}
        in_datacenter = self._datacenter in ("", node.datacenter)
        return in_datacenter and all(meta.get(key) == value for key, value in self._meta)

    def matching(self, instances: Iterable[wire.ServiceHealth]) -> Iterator[wire.ServiceHealth]:
        """Yield the instances that match `dc`, `node-meta` and `tag`."""
        for instance in instances:
            if self.on(instance.node) and self._tags.issubset(
                map(str.lower, instance.service.tags)
            ):
                yield instance

    def host(self, name: str) -> Host | None:
        host = self.view.host(name)
        return host if host is not None and self.on(host.node) else None

    def instances_on(self, name: str) -> Iterable[wire.ServiceHealth]:
        host = self.host(name)
        return () if host is None else self.view.instances_on(host)


class _Route(NamedTuple):
    """rows: what a filter sees. body: builds the response from the rows that pass it. scope: service, nodes or all."""

    method: Method[calls.Read, Answer]
    rows: Callable[[_Query], Iterable[Any]]
    body: Callable[[_Query, list[Any]], object] = lambda _, rows: rows
    scope: str = "all"


class CatalogReads:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._servers = ServerList(services.members)
        self._bodies = SharedBodies()
        for route in _ROUTES:
            services.router.register(route.method, functools.partial(self._serve, route))

    async def _serve(self, route: _Route, context: CallContext, request: calls.Read) -> Answer:
        principal, namespace, options = context.principal, namespace_of(request), request.options
        if not self._is_exempt(principal, namespace):
            require(context.needs, principal.rights, namespace)
        matches = filter_expression.parse(options.filter, "Checks") if options.filter else None
        name = request.id.lower()
        by_name = route.scope == "service" and name not in CLUSTER_SERVICES
        if by_name:
            result = await self._wait_for_service(options, namespace, name)
        else:
            result = await self._wait_for(
                options, _NODE_TABLES if route.scope == "nodes" else TABLES
            )
        snapshot: Snapshot = result.value
        servers = self._servers.at(snapshot.index)
        # A job can already read the metadata of the nodes that it can be placed on.
        with_meta = principal.kind == "workload" or principal.rights.allows("node:read")
        hides = SecretsView(principal.rights).hides
        is_upgrading = snapshot.log_format() < SECRET_TAGS_FORMAT
        with_secrets = frozenset(
            each
            for each in sharing.visible_namespaces(snapshot, namespace)
            if is_upgrading or not hides(each)
        )

        async def build() -> Body:
            view = View(
                snapshot, namespace, servers, with_meta=with_meta, with_secrets=with_secrets
            )
            query = _Query(view, request)
            rows: list[Any] = []
            await self._queries.pace.finish(_filtered(route.rows(query), matches, rows))
            return Body(encode(route.body(query, rows)), "")

        flags = tuple(sorted(request.flags.items()))
        body = await self._bodies.get(
            (
                route.method.name,
                namespace,
                with_meta,
                with_secrets,
                request.id,
                options.filter,
                flags,
            ),
            (self._servers.version, *map(snapshot.table_index, TABLES)),
            build,
        )
        return self._queries.reply(options, Found(index=result.index, value=body.body))

    def _is_exempt(self, principal: Principal, namespace: str) -> bool:
        """Return whether the caller can read without `read-job`, which would also reveal job specifications.

        As in Nomad's view, tasks need no permission in their own namespace, nor in others unless lookups are restricted.
        """
        every_service = service_place(namespace, "*")
        if any(
            principal.rights.allows(capability, every_service) for capability in _SERVICE_READERS
        ):
            return True
        if principal.kind != "workload":
            return False
        task_namespace = (principal.claims or {}).get("nomad_namespace")
        return namespace == task_namespace or not self._core.settings.restrict_service_lookups

    async def _wait_for_service(self, options: QueryOptions, namespace: str, name: str) -> Found:
        def read(snapshot: Snapshot) -> Found:
            key = (claims.owner_of(snapshot, namespace, name), name)
            claim = snapshot.rows(NAME_CLAIMS).get(key)
            index = claim.modify_index if claim else snapshot.table_index(NAME_CLAIMS.name)
            others = snapshot.table_index(SHARES.name, schema.RESTORED)
            return Found(index=max(index, others), value=snapshot)

        watched: list[Key] = [("by", NAME_CLAIMS.name, "name", name), sharing.WATCH]
        return await self._queries.find(options, watched, read)

    async def _wait_for(self, options: QueryOptions, tables: tuple[str, ...]) -> Found:
        def read(snapshot: Snapshot) -> Found:
            self._servers.at(snapshot.index)
            index = max(snapshot.table_index(*tables, schema.RESTORED), self._servers.changed_at)
            return Found(index=index, value=snapshot)

        return await self._queries.find(options, [("table", name) for name in tables], read)


def _filtered(
    rows: Iterable[Any], matches: filter_expression.Filter | None, passed: list[Any]
) -> Steps:
    """Append the rows that match to `passed`, with pauses for other requests."""
    compared = 0
    for number, row in enumerate(rows, 1):
        if number % STEP == 0 or compared > COMPARISONS:
            compared = 0
            yield None
        try:
            is_match, work = (True, 0) if matches is None else matches.weigh(row)
        except SlowMatchError:
            assert matches is not None
            is_match, work = (yield from beside_the_loop(matches, row)), 0
        compared += work
        if is_match:
            passed.append(row)


def _values(request: calls.Read, flag: str) -> list[str]:
    values = [value for value in request.flags.get(flag, "").split("\n") if value]
    if len(values) > MAX_FLAG_VALUES:
        raise InvalidRequestError(
            f"the parameter {flag} can be given at most {MAX_FLAG_VALUES} times"
        )
    return values


def _datacenter(view: View, requested: str) -> str:
    """Return the datacenter to narrow to, or "" for the whole region."""
    if not requested:
        return ""
    known = view.datacenters()
    if requested in known:
        return requested
    if requested == DEFAULT_DATACENTER:
        return ""
    raise InvalidRequestError(
        f'No path to datacenter "{requested[:64]}": this region has {", ".join(known)}', status=500
    )


# -- routes -----------------------------------------------------------------------------------------------


def _service_names(_: _Query, rows: list[wire.CatalogService]) -> dict[str, list[str]]:
    tags: dict[str, dict[str, None]] = {}
    for row in rows:
        tags.setdefault(row.service_name, {}).update(dict.fromkeys(row.service_tags))
    return {name: list(tags[name]) for name in sorted(tags)}


def _healthy_instances(query: _Query) -> Iterator[wire.ServiceHealth]:
    passing = query.flags.get("passing", "false").lower()
    if passing not in ("", "1", "t", "true", "0", "f", "false"):
        raise InvalidRequestError("Invalid value for ?passing: use true or false")
    include_failing = passing in ("0", "f", "false")
    for instance in query.matching(query.view.instances(query.id)):
        if include_failing or all(check.status == "passing" for check in instance.checks):
            yield instance


def _connect_proxies(query: _Query) -> Iterable[wire.ServiceHealth]:
    """A service outside the mesh has none. For one inside it, an empty list would look like an outage."""
    if query.view.uses_connect(query.id):
        raise InvalidRequestError(
            f'service "{query.id[:128]}" has no Connect proxy that Consul clients can dial, because the '
            "node's own proxy replaces Envoy; reach it through an upstream",
            status=501,
        )
    return ()


def _by_node(_: _Query, rows: list[wire.ServiceHealth]) -> list[wire.ServiceHealth]:
    return sorted(rows, key=lambda row: (row.node.node, row.service.id))


def _service_checks(instances: Iterable[wire.ServiceHealth]) -> Iterator[wire.Check]:
    return (check for instance in instances for check in instance.checks if check.service_id)


def _node_checks(query: _Query, name: str) -> Iterator[wire.Check]:
    host = query.host(name)
    if host is not None:
        yield from host.checks
        yield from _service_checks(query.view.instances_on(host))


def _checks_in_state(query: _Query) -> Iterator[wire.Check]:
    for host in query.view.hosts():
        if query.on(host.node):
            yield from (check for check in host.checks if query.id in ("any", check.status))
    for check in _service_checks(query.matching(query.view.all_instances())):
        if query.id in ("any", check.status):
            yield check


def _by_check_id(_: _Query, rows: list[wire.Check]) -> list[wire.Check]:
    return sorted(rows, key=lambda row: (row.node, row.check_id))


def _node_services(query: _Query) -> Iterator[wire.Service]:
    return (instance.service for instance in query.instances_on(query.id))


def _node_with_map(query: _Query, rows: list[wire.Service]) -> object:
    host = query.host(query.id)
    return host and {"Node": host.node, "Services": {row.id: row for row in rows}}


def _node_with_list(query: _Query, rows: list[wire.Service]) -> object:
    host = query.host(query.id)
    return {"Node": host and host.node, "Services": rows or None}


def _agent_services(query: _Query) -> Iterator[wire.AgentService]:
    services = (instance.service for instance in query.instances_on(query.flags.get("node", "")))
    return (wire.agent_service(service) for service in services if service.id != "consul")


def _one_agent_service(query: _Query, rows: list[wire.AgentService]) -> wire.AgentService:
    for row in rows:
        if row.id == query.id:
            digest = hashlib.blake2b(encode(row), digest_size=8).hexdigest()
            return msgspec.structs.replace(row, content_hash=digest)
    raise NotFoundError(f"unknown service ID: {query.id[:128]}")


_ROUTES = (
    _Route(catalog.DATACENTERS, lambda q: q.view.datacenters(), scope="nodes"),
    _Route(
        catalog.NODES,
        lambda q: (host.node for host in q.view.hosts() if q.on(host.node)),
        scope="nodes",
    ),
    _Route(
        catalog.SERVICES,
        lambda q: map(wire.catalog_service, q.matching(q.view.all_instances())),
        _service_names,
    ),
    _Route(
        catalog.SERVICE,
        lambda q: map(wire.catalog_service, q.matching(q.view.instances(q.id))),
        lambda _, rows: sorted(rows, key=lambda row: (row.node, row.service_id)),
        scope="service",
    ),
    _Route(catalog.NODE, _node_services, _node_with_map),
    _Route(catalog.NODE_SERVICES, _node_services, _node_with_list),
    _Route(catalog.HEALTH_SERVICE, _healthy_instances, _by_node, scope="service"),
    _Route(
        catalog.HEALTH_CHECKS,
        lambda q: _service_checks(q.matching(q.view.instances(q.id))),
        _by_check_id,
        scope="service",
    ),
    _Route(catalog.CONNECT, _connect_proxies, scope="service"),
    _Route(catalog.HEALTH_NODE, lambda q: _node_checks(q, q.id), _by_check_id),
    _Route(catalog.HEALTH_STATE, _checks_in_state, _by_check_id),
    _Route(catalog.AGENT_SERVICES, _agent_services, lambda _, rows: {row.id: row for row in rows}),
    _Route(catalog.AGENT_SERVICE, _agent_services, _one_agent_service),
    _Route(
        catalog.AGENT_CHECKS,
        lambda q: _node_checks(q, q.flags.get("node", "")),
        lambda _, rows: {row.check_id: row for row in rows if row.check_id != SERF_HEALTH},
    ),
)
