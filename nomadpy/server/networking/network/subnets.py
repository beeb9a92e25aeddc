"""ClusterNetwork.*: change the cluster network's settings, assign subnets, and tell nodes what changed."""

import ipaddress
import re

from msgspec.structs import replace

from nomadpy.feature_state.network import node_subnets
from nomadpy.feature_state.network.commands import ClusterNetworkSet, SubnetClaim, SubnetRelease
from nomadpy.feature_state.network.schema import CLUSTER_NETWORK, NODE_SUBNETS
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.network.overlay import (
    BACKEND_ATTRIBUTE,
    NOT_JOINED,
    PROBLEM_ATTRIBUTE,
    ClusterNetwork,
    Endpoint,
    NetworkNode,
    NetworkStatus,
)
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import overlay
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

_TABLES = (CLUSTER_NETWORK.name, NODE_SUBNETS.name)
_WATCHED: list[Key] = [("table", name) for name in _TABLES]
_ADDRESS_ATTRIBUTE = "unique.network.ip-address"
# 32 bytes in canonical base64, so that one key has one spelling.
_PUBLIC_KEY = re.compile(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")


class NodeSubnets:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = services.router.register
        register(overlay.STATUS, self.status)
        register(overlay.SETTINGS, self.settings)
        register(overlay.CONFIGURE, self.configure)
        register(overlay.RELEASE, self.release)
        register(overlay.CLAIM, self.claim)
        register(overlay.CHANGES, self.changes)

    async def status(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the settings, and each node's subnet or the reason why it has none."""

        def read(snapshot: Snapshot) -> Found:
            return Found(index=snapshot.table_index("nodes", *_TABLES), value=status_of(snapshot))

        return await self._queries.answer(request.options, [("table", "nodes"), *_WATCHED], read)

    async def settings(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the settings."""

        def read(snapshot: Snapshot) -> Found:
            config = node_subnets.cluster_network(snapshot)
            if not config.modify_index:
                initial = self._core.settings.cluster_network
                config = replace(config, isolate_namespaces=initial.isolate_namespaces)
            return Found(index=config.modify_index, value=config)

        return await self._queries.answer(request.options, _WATCHED, read)

    async def configure(self, _: CallContext, request: calls.ClusterNetworkWrite) -> Answer:
        """Store the settings."""
        snapshot, config = self._core.snapshot(), request.config
        before = node_subnets.cluster_network(snapshot)
        if config.enabled and (not before.enabled or _ranges(config) != _ranges(before)):
            _check_node_addresses(snapshot, config)
        command = ClusterNetworkSet(config=config, cas=config.modify_index)
        return await commit(self._core, command, request.options)

    async def release(self, _: CallContext, request: calls.SubnetReleaseWrite) -> Answer:
        """Allow the subnets of removed nodes to be reassigned."""
        command = SubnetRelease(subnets=request.subnets)
        return await commit(self._core, command, request.options)

    async def claim(self, _: CallContext, request: calls.SubnetClaimRequest) -> calls.IndexReply:
        """Assign a subnet, or store a new endpoint. The node learns the result from `changes`, like all others."""
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        _check_endpoint(request.endpoint)
        if request.can_wait:
            _check_peers_are_up(snapshot)
        # A node retries a rejected claim, which should not grow the log.
        node_subnets.claimed(snapshot, request.node_id, request.endpoint, request.in_use)
        applied = await self._core.propose(
            SubnetClaim(
                node_id=request.node_id, endpoint=request.endpoint, in_use=request.in_use[:18]
            )
        )
        return calls.IndexReply(index=applied.index)

    async def changes(
        self, _: CallContext, request: calls.NetworkChangesRequest
    ) -> calls.NetworkChanges:
        """Block until something changed after the node's index, and return only that."""
        await self._queries.caught_up()
        known_node(self._core.snapshot(), request.node_id, request.secret_id)

        def read(snapshot: Snapshot) -> Found:
            if snapshot.table_index(schema.RESTORED) != request.restored:
                return Found(index=request.options.min_index + 1, value=snapshot)
            return Found(index=snapshot.table_index(*_TABLES), value=snapshot)

        result = await self._queries.find(request.options, _WATCHED, read)
        return changes_since(result.value, request.options.min_index)


def changes_since(snapshot: Snapshot, known: int) -> calls.NetworkChanges:
    """Return the update for a node that knows the subnets up to an index. A lagging server returns a lower index."""
    complete = not known or known < snapshot.table_index(schema.RESTORED)
    return calls.NetworkChanges(
        index=snapshot.table_index(*_TABLES),
        config=node_subnets.cluster_network(snapshot),
        subnets=(
            node_subnets.subnets_in(snapshot, "active")
            if complete
            else list(node_subnets.changed_since(snapshot, known))
        ),
        complete=complete,
        restored=snapshot.table_index(schema.RESTORED),
        single_node=snapshot.node_count() == 1,
    )


def status_of(snapshot: Snapshot) -> NetworkStatus:
    """Return every node by name, followed by the subnets that are reserved for removed nodes."""
    config = node_subnets.cluster_network(snapshot)
    nodes = [_node_status(snapshot, node, config) for node in snapshot.nodes()]
    retired = [
        NetworkNode(id=row.node_id, name=row.node_name, status="retired", subnet=row.subnet)
        for row in node_subnets.subnets_in(snapshot, "retired")
    ]
    return NetworkStatus(config=config, nodes=[*sorted(nodes, key=lambda n: n.name), *retired])


def _node_status(snapshot: Snapshot, node: Node, config: ClusterNetwork) -> NetworkNode:
    row, attributes = node_subnets.node_subnet(snapshot, node.id), node.attributes or {}
    backend, problem = attributes.get(BACKEND_ATTRIBUTE, ""), attributes.get(PROBLEM_ATTRIBUTE, "")
    if config.enabled and not backend and not problem:
        problem = NOT_JOINED
    return NetworkNode(
        id=node.id,
        name=node.name,
        status=node.status,
        subnet=row.subnet if row else "",
        address=row.endpoint.address if row else "",
        backend=backend,
        problem=problem if config.enabled else "",
    )


def _ranges(config: ClusterNetwork) -> tuple[str, str]:
    return config.cidr, config.service_cidr


def _check_node_addresses(snapshot: Snapshot, config: ClusterNetwork) -> None:
    for node in snapshot.nodes():
        address = (node.attributes or {}).get(_ADDRESS_ATTRIBUTE, "")
        for cidr in _ranges(config):
            if node_subnets.contains(cidr, address):
                raise InvalidRequestError(
                    f"node {node.name} has address {address}, which is in {cidr}: choose a range that no host uses"
                )


def _check_endpoint(endpoint: Endpoint) -> None:
    """Every other node passes these values to `ip`, `nft` and `wg`."""
    if endpoint.public_key and not _PUBLIC_KEY.fullmatch(endpoint.public_key):
        raise InvalidRequestError("the WireGuard public key must be 32 bytes in base64")
    try:
        address = ipaddress.ip_address(endpoint.address)
    except ValueError:
        address = None
    if address is None or "%" in endpoint.address or address.is_unspecified or address.is_multicast:
        raise InvalidRequestError(f"{endpoint.address[:60]!r} is not a unicast IP address")
    if endpoint.vxlan and address.version != 4:
        raise InvalidRequestError(f"VXLAN requires an IPv4 address, not {address}")


def _check_peers_are_up(snapshot: Snapshot) -> None:
    for row in node_subnets.subnets_in(snapshot, "active"):
        node = snapshot.node(row.node_id)
        if node is not None and node.status != "ready":
            raise ConflictError(
                f"node {node.name} is {node.status} and would not learn the new key"
            )
