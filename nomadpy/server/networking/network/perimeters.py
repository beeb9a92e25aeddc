"""NetworkPolicy.Perimeter: tell each node which ports to close, and which addresses are inside the cluster."""

import hashlib
import ipaddress

import msgspec

from nomadpy.feature_state.network.node_subnets import node_subnet
from nomadpy.feature_state.network.schema import NODE_SUBNETS
from nomadpy.models.calls.network_policy import PerimeterReply, PerimeterRequest
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.perimeter import Perimeter
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import network_policy
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.networking.network.closed_ports import node_addresses
from nomadpy.server.networking.network.port_access import PortAccess
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import RESTORED

_NODE_TABLES = ("nodes", NODE_SUBNETS.name)


class Perimeters:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._indexes: tuple[int, ...] = ()
        self._by_node: dict[tuple[str, int, int], list[str]] = {}
        self._nodes: tuple[str, ...] = ()
        services.router.register(network_policy.PERIMETER, self.perimeter)

    async def perimeter(self, _: CallContext, request: PerimeterRequest) -> PerimeterReply:
        """Block until a node's perimeter differs from the one that it has."""
        latest: tuple[PerimeterReply, list[Key]] | None = None

        def decide(snapshot: Snapshot) -> tuple[PerimeterReply, list[Key]]:
            nonlocal latest
            if latest is None or latest[0].index != snapshot.index:
                known_node(snapshot, request.node_id, request.secret_id)
                latest = self._decide(snapshot, request.node_id)
            return latest

        def read(snapshot: Snapshot) -> Found:
            reply = decide(snapshot)[0]
            has_changed = reply.mark != request.mark
            return Found(index=request.options.min_index + has_changed, value=reply)

        result = await self._services.queries.find(
            request.options, lambda snapshot: decide(snapshot)[1], read
        )
        reply: PerimeterReply = result.value
        return reply

    def _decide(self, snapshot: Snapshot, node_id: str) -> tuple[PerimeterReply, list[Key]]:
        services = self._services
        access = PortAccess(snapshot, services.keyring, services.core.settings.ingress_tags)
        closed = {
            alloc.id: tuple(port.closed for port in ports if port.closed)
            for alloc in snapshot.allocs_by_node(node_id)
            if alloc.client_status not in CLIENT_TERMINAL and (ports := list(access.ports(alloc)))
        }
        keys: list[Key] = [("by", "allocs", "node", node_id), *access.watched()]
        trusted = access.trusted
        if any(closed.values()):
            keys += [("table", name) for name in _NODE_TABLES]
            servers = (server.rpc for server in services.members.configuration)
            hosts = {address.rpartition(":")[0].strip("[]") for address in servers}
            trusted += (*self._node_blocks(snapshot), *_blocks(hosts))
        # Any value but None makes the node request the closed ports of each new allocation.
        allowed = (
            () if access.closes_by_default(_task_address(snapshot, node_id)) else access.allowed
        )
        perimeter = Perimeter(ports=closed, trusted=trusted, allowed=allowed)
        encoded = msgspec.msgpack.encode(perimeter, order="deterministic")
        mark = hashlib.blake2b(encoded, digest_size=16).hexdigest()
        return PerimeterReply(index=snapshot.index, mark=mark, perimeter=perimeter), keys

    def _node_blocks(self, snapshot: Snapshot) -> tuple[str, ...]:
        """Return every node's addresses, and parse only those of the nodes that changed."""
        indexes = tuple(map(snapshot.table_index, (RESTORED, *_NODE_TABLES)))
        if indexes != self._indexes:
            known, self._by_node = self._by_node, {}
            for node in snapshot.nodes():
                subnet = node_subnet(snapshot, node.id)
                key = (node.id, node.modify_index, subnet.modify_index if subnet else 0)
                self._by_node[key] = known.get(key) or _blocks(node_addresses(snapshot, node.id))
            self._indexes = indexes
            self._nodes = tuple(sorted({cidr for row in self._by_node.values() for cidr in row}))
        return self._nodes


def _task_address(snapshot: Snapshot, node_id: str) -> str:
    """Return an address of a node's task ports, and prefer one that is not on loopback."""
    node = snapshot.node(node_id)
    networks = (node.node_resources.node_networks if node and node.node_resources else None) or ()
    addresses = [entry.address for network in networks for entry in network.addresses or ()]
    return min(addresses, key=_is_loopback, default="")


def _is_loopback(address: str) -> bool:
    ip = destination_of(address)
    return ip is not None and ip.is_loopback


def _blocks(hosts: set[str]) -> list[str]:
    """Nodes pass the result to `nft` and `ip`, and an IPv6 zone can be any text."""
    addresses = (destination_of(host) for host in sorted(hosts) if "%" not in host)
    return [str(ipaddress.ip_network(address)) for address in addresses if address is not None]
