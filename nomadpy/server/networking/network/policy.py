"""NetworkPolicy.*: bind allocation addresses, send nodes the endpoints that they need, and check reachability."""

from msgspec.structs import replace

from nomadpy.feature_state.network import alloc_endpoints
from nomadpy.feature_state.network.commands import AllocAddressBind
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS
from nomadpy.models import calls
from nomadpy.models.calls.network_policy import (
    AddressBindRequest,
    EndpointChanges,
    EndpointsRequest,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.network.policy import ClosedPorts
from nomadpy.rpc.authorization import granted
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import network_policy
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.networking.network.closed_ports import ClosedPortsCache, watched_endpoints
from nomadpy.server.networking.network.endpoint_views import Journal, watched
from nomadpy.server.networking.network.reachability import check
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key


class NetworkPolicies:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._closed = ClosedPortsCache() if self._core.settings.strict_network_policy else None
        self._journal = Journal(self._core.snapshot().index)
        self._core.store.subscribe(self._journal.record, [ALLOC_ENDPOINTS.name])
        services.router.register(network_policy.BIND, self.bind)
        services.router.register(network_policy.ENDPOINTS, self.endpoints)
        services.router.register(network_policy.CHECK, self.check)

    async def bind(self, _: CallContext, request: AddressBindRequest) -> calls.IndexReply:
        """Record an allocation's address. Safe to repeat."""
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        # Keep invalid requests out of the log.
        alloc_endpoints.bound(snapshot, request.node_id, request.alloc_id, request.address)
        applied = await self._core.propose(
            AllocAddressBind(
                node_id=request.node_id, alloc_id=request.alloc_id, address=request.address
            )
        )
        return calls.IndexReply(index=applied.index)

    async def endpoints(self, _: CallContext, request: EndpointsRequest) -> EndpointChanges:
        """Block until the endpoints that a node needs have changed."""
        await self._queries.caught_up()
        known_node(self._core.snapshot(), request.node_id, request.secret_id)
        since = request.since

        def read(snapshot: Snapshot) -> Found:
            nonlocal since
            changes = self._journal.changes_for(snapshot, request.node_id, since, request.mark)
            has_changes = bool(changes.complete or changes.changed or changes.removed)
            closed_mark, closed = self._closed_ports(snapshot)
            changes = replace(changes, closed_mark=closed_mark)
            if request.closed_mark not in (None, closed_mark):
                changes, has_changes = replace(changes, closed=closed), True
            if not has_changes:
                since = changes.index
            return Found(index=request.options.min_index + has_changes, value=changes)

        def keys(snapshot: Snapshot) -> list[Key]:
            shared = watched_endpoints(snapshot) if self._closed else []
            return watched(snapshot, request.node_id) + shared

        result = await self._queries.find(request.options, keys, read)
        changes: EndpointChanges = result.value
        return changes

    async def check(self, context: CallContext, request: calls.Read) -> Answer:
        """Explain whether one task can reach another (flags: from, to)."""

        def read(snapshot: Snapshot) -> Found:
            result = check(
                snapshot,
                request.options.namespace,
                request.flags.get("from", ""),
                request.flags.get("to", ""),
                lambda name: granted(context.needs, context.principal.rights, name),
                self._closed_ports(snapshot)[1],
                strict=self._core.settings.strict_network_policy,
            )
            return Found(index=snapshot.table_index(ALLOC_ENDPOINTS.name), value=result)

        return await self._queries.answer(request.options, [("table", ALLOC_ENDPOINTS.name)], read)

    def _closed_ports(self, snapshot: Snapshot) -> tuple[str, list[ClosedPorts]]:
        return self._closed.get(snapshot) if self._closed else ("", [])
