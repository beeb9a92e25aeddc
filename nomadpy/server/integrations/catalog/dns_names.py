"""Proxy.ConsulNames: the healthy instances and the nodes of every namespace, for the nodes' DNS servers.

The list can be large, so it is built and encoded off the event loop, once for all nodes.
"""

import asyncio
import zlib
from collections.abc import Iterable, Sequence

from nomadpy.feature_state.catalog.schema import CATALOG_NODES, NAME_CLAIMS, SHARES
from nomadpy.feature_state.catalog.sharing import shared_namespaces
from nomadpy.feature_state.network.instance_addresses import for_dns
from nomadpy.models import calls
from nomadpy.models.consul.catalog import ALL_TENANTS
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.proxy import (
    ConsulNames,
    ConsulNode,
    ProxiedInstance,
    ProxiedService,
    pack,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import proxies
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.integrations.catalog import wire
from nomadpy.server.integrations.catalog.reads import TABLES
from nomadpy.server.integrations.catalog.servers import ServerList
from nomadpy.server.integrations.catalog.view import Server, View
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.networking.services.service_names import is_good
from nomadpy.state import schema
from nomadpy.state.engine.memo import Memo
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads

_Registration = tuple[ServiceRegistration, Sequence[Server]]


class ConsulDnsNames:
    """RPC handlers. A mark is the catalog's index and a checksum of the server list, separated by a dot."""

    def __init__(self, services: Services, run_blocking: RunBlocking) -> None:
        self._core = services.core
        self._queries = services.queries
        self._servers = ServerList(services.members)
        self._run_blocking = run_blocking
        self._built = calls.NameTable()
        self._instances = Memo(_registered)
        self._building = asyncio.Lock()
        services.router.register(proxies.CONSUL_NAMES, self.names)

    async def names(self, _: CallContext, request: calls.ProxyTableRequest) -> calls.NameTable:
        """Block until the names differ from those that the node has."""
        await self._queries.caught_up()
        known_node(self._core.snapshot(), request.node_id, request.secret_id)

        def read(snapshot: Snapshot) -> Found:
            changed = self._mark(snapshot) != request.mark
            return Found(index=request.options.min_index + changed, value=changed)

        result = await self._queries.find(
            request.options, [("table", table) for table in TABLES], read
        )
        if not result.value:
            return calls.NameTable(mark=request.mark)
        async with self._building:
            snapshot = self._core.snapshot()
            mark, servers = self._mark(snapshot), self._servers.at(snapshot.index)
            built, current, known = map(_parts, (self._built.mark, mark, request.mark))
            if built[1] != current[1] or not is_good(built[0], current[0], known[0]):
                restricted = self._core.settings.restrict_service_lookups
                packed = await self._run_blocking(
                    lambda: pack(
                        names_of(snapshot, servers, restricted=restricted, memo=self._instances)
                    )
                )
                self._built = calls.NameTable(mark=mark, packed=packed)
            return self._built

    def _mark(self, snapshot: Snapshot) -> str:
        servers = zlib.crc32(repr(self._servers.at(snapshot.index)).encode())
        return f"{snapshot.table_index(*TABLES, schema.RESTORED)}.{servers}"


def names_of(
    snapshot: Snapshot,
    servers: Sequence[Server],
    *,
    restricted: bool,
    memo: Memo[_Registration, list[ProxiedInstance] | None] | None = None,
) -> ConsulNames:
    """Return what a DNS server needs to answer for any namespace."""
    view = View(snapshot, ALL_TENANTS, servers, with_meta=False)
    claimed = {(claim.namespace, claim.name): claim for claim in values(snapshot.rows(NAME_CLAIMS))}
    by_service: dict[tuple[str, str], list[ProxiedInstance]] = {key: [] for key in claimed}
    for agent in view.agent_instances():
        by_service.setdefault(("", agent.service.service), []).extend(_healthy([agent]))
    rows = {(row.namespace, row.id): (row, servers) for row in snapshot.services()}
    results = (memo or Memo(_registered)).map(snapshot, rows)
    for (row, _), healthy in zip(rows.values(), results, strict=True):
        if healthy is not None:
            by_service.setdefault((row.namespace, row.service_name.lower()), []).extend(healthy)
    shares = snapshot.rows(SHARES)
    return ConsulNames(
        services=[
            ProxiedService(
                namespace=key[0],
                name=key[1],
                instances=instances,
                claimed_at=claimed[key].create_index if key in claimed else 0,
            )
            for key, instances in by_service.items()
        ],
        nodes=[
            *(
                ConsulNode(name=node.node, address=node.address, datacenter=node.datacenter)
                for node, _ in view.agents()
            ),
            *(
                ConsulNode(
                    namespace=entry.namespace,
                    name=entry.name,
                    address=entry.address,
                    datacenter=entry.datacenter,
                )
                for entry in values(snapshot.rows(CATALOG_NODES))
                if entry.address and entry.namespace
            ),
        ],
        shares={
            namespace.name: share.since
            for namespace in shared_namespaces(snapshot)
            if (share := shares.get(namespace.name))
        },
        restricted=restricted,
    )


def _registered(reads: Reads, registration: _Registration) -> list[ProxiedInstance] | None:
    """Return the instance if it is healthy, or None if the catalog does not list it."""
    row, servers = registration
    instance = View(reads, ALL_TENANTS, servers, with_meta=False).instance(row)
    return [for_dns(reads, row, healthy) for healthy in _healthy([instance])] if instance else None


def _healthy(instances: Iterable[wire.ServiceHealth]) -> list[ProxiedInstance]:
    healthy = []
    for instance in instances:
        statuses, service = {check.status for check in instance.checks}, instance.service
        if "critical" not in statuses:
            weights = service.weights
            healthy.append(
                ProxiedInstance(
                    id="",
                    address=service.address or instance.node.address,
                    port=service.port,
                    tags=service.tags,
                    weight=weights.warning if "warning" in statuses else weights.passing,
                    datacenter=instance.node.datacenter,
                )
            )
    return healthy


def _parts(mark: str) -> tuple[int, str]:
    index, _, servers = mark.partition(".")
    return int(index) if index.isascii() and index.isdigit() else -1, servers
