"""Track a node's used host ports, and assign static and dynamic ports.

A port belongs to one of the node's addresses. A network request names a host network, which is an alias for an
address ("default" if empty). The node's reserved ports count as used on every address. The agent's own ports are
never assigned on the addresses where it listens. Ports that every node listens on are checked at job registration
(state/tables/port_claims.py).
"""

import msgspec

from nomadpy.jobspec.interpolate import interpolate
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.resources import NetworkResource, Port, PortMapping
from nomadpy.models.nodes.host_ports import ON_DEMAND, agent_ports
from nomadpy.models.nodes.node import Node, node_variables
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.capacity.errors import GrantError

DEFAULT_HOST_NETWORK = "default"
DEFAULT_MIN_DYNAMIC_PORT = 20000
DEFAULT_MAX_DYNAMIC_PORT = 32000
_RANDOM_ATTEMPTS = 20
_MAX_PORT = 65535


class HostAddress(msgspec.Struct, frozen=True):
    """A node address that ports can be bound to."""

    address: str
    device: str
    alias: str
    reserved: frozenset[int]


class PortOffer(msgspec.Struct, frozen=True):
    """The ports assigned to a group's network: the mappings, and the network as stored in the allocation."""

    network: NetworkResource
    ports: list[PortMapping]


class NoPortError(GrantError):
    """The requested ports are not available on this node."""


def parse_ports(text: str) -> frozenset[int]:
    """Return the ports of a list such as `22,80,8500-8600`; malformed parts are ignored."""
    ports: set[int] = set()
    for part in text.split(","):
        low, dash, high = part.strip().partition("-")
        if not low.isdigit() or (dash and not high.isdigit()):
            continue
        first, last = int(low), int(high) if dash else int(low)
        ports.update(range(first, min(last, _MAX_PORT) + 1))
    return frozenset(ports)


def host_addresses(node: Node) -> list[HostAddress]:
    """Return the addresses that ports can be bound to, in the node's order.

    If the node reports no aliases, the addresses of its networks form the default host network.
    """
    resources = node.node_resources
    if resources is None:
        return []
    addresses = [
        HostAddress(
            address.address,
            network.device,
            address.alias or DEFAULT_HOST_NETWORK,
            _address_reserved(address.reserved_ports),
        )
        for network in resources.node_networks or ()
        if network.mode in ("", "host")
        for address in network.addresses or ()
    ]
    if addresses:
        return addresses
    return [
        HostAddress(network.ip, network.device, DEFAULT_HOST_NETWORK, frozenset())
        for network in resources.networks or ()
        if network.ip
    ]


def host_network_on(node: Node, name: str) -> str:
    """Resolve the node's attributes and metadata in a port's `host_network`."""
    if "${" in name:
        return interpolate(name, node_variables(node))
    return name or DEFAULT_HOST_NETWORK


class NodePorts:
    """The ports in use on one node during one scheduling pass. Not shared."""

    def __init__(self, node: Node, *, avoid: frozenset[int] = frozenset()) -> None:
        """avoid: ports that are never assigned dynamically."""
        self._node = node
        self._avoid = avoid
        self._agent_ports = agent_ports(node)
        resources = node.node_resources
        self.addresses = host_addresses(node)
        self._low = (resources.min_dynamic_port if resources else 0) or DEFAULT_MIN_DYNAMIC_PORT
        self._high = (resources.max_dynamic_port if resources else 0) or DEFAULT_MAX_DYNAMIC_PORT
        reserved = node.reserved_resources
        self._reserved = (
            parse_ports(reserved.networks.reserved_host_ports) if reserved else frozenset()
        )
        self._taken: dict[str, set[int]] = {}

    def add(self, alloc: Allocation) -> str:
        """Reserve the ports of an allocation that has not exited. Returns a description of any collision, or ""."""
        collision = ""
        for address, port, label, shared in ports_of(alloc):
            used = self._taken.setdefault(address, set())
            if not shared and (port in used or port in self._reserved):
                collision = collision or f"network: reserved port collision {label}={port}"
            used.add(port)
        return collision

    def assign_group(self, ask: NetworkResource, entropy: Entropy) -> PortOffer:
        """Reserve ports for a group's network. Raises NoPortError without reserving any."""
        chosen: list[tuple[HostAddress, int]] = []
        mappings: list[PortMapping] = []
        reserved: list[Port] = []
        dynamic: list[Port] = []
        for port in ask.reserved_ports or ():
            host = self._host(port.host_network)
            self._check_static(host, port, chosen)
            chosen.append((host, port.value))
            to = port.value if port.to == -1 else port.to
            mappings.append(
                PortMapping(label=port.label, value=port.value, to=to, host_ip=host.address)
            )
            reserved.append(msgspec.structs.replace(port, to=to))
        for port in ask.dynamic_ports or ():
            host = self._host(port.host_network)
            value = self._pick_dynamic(host, chosen, entropy)
            chosen.append((host, value))
            to = value if port.to == -1 else port.to
            mappings.append(PortMapping(label=port.label, value=value, to=to, host_ip=host.address))
            dynamic.append(msgspec.structs.replace(port, value=value, to=to))
        self._reserve(chosen)
        network = msgspec.structs.replace(
            ask,
            ip=self.addresses[0].address if self.addresses else "",
            reserved_ports=reserved or None,
            dynamic_ports=dynamic or None,
        )
        return PortOffer(network, mappings)

    def assign_task(self, ask: NetworkResource, entropy: Entropy) -> NetworkResource:
        """Reserve ports for a task's own network, all on one address. Raises NoPortError."""
        host = self._host("")
        chosen: list[tuple[HostAddress, int]] = []
        for port in ask.reserved_ports or ():
            self._check_static(host, port, chosen)
            chosen.append((host, port.value))
        dynamic: list[Port] = []
        for port in ask.dynamic_ports or ():
            value = self._pick_dynamic(host, chosen, entropy)
            chosen.append((host, value))
            to = value if port.to == -1 else port.to
            dynamic.append(msgspec.structs.replace(port, value=value, to=to))
        self._reserve(chosen)
        return msgspec.structs.replace(
            ask,
            device=host.device,
            ip=host.address,
            reserved_ports=ask.reserved_ports or None,
            dynamic_ports=dynamic or None,
        )

    def _host(self, alias: str) -> HostAddress:
        requested = host_network_on(self._node, alias)
        for host in self.addresses:
            if host.alias == requested:
                return host
        raise NoPortError(f'network: no addresses available for "{requested}" network')

    def _check_static(
        self, host: HostAddress, port: Port, chosen: list[tuple[HostAddress, int]]
    ) -> None:
        if not 0 < port.value <= _MAX_PORT:
            raise NoPortError(f"network: invalid port {port.value} (out of range)")
        for agent_port in self._agent_ports:
            # The ingress port is free while no service has host names.
            if (
                agent_port.port == port.value
                and agent_port.use not in ON_DEMAND
                and agent_port.covers(host.address)
            ):
                raise NoPortError(
                    f"network: port {port.value} is used for {agent_port.description}"
                )
        if port.ignore_collision:
            return
        if self._is_taken(host, port.value) or (host, port.value) in chosen:
            raise NoPortError(f"network: reserved port collision {port.label}={port.value}")

    def _is_taken(self, host: HostAddress, port: int) -> bool:
        return (
            port in self._taken.get(host.address, ())
            or port in self._taken.get("", ())
            or port in self._reserved
            or port in host.reserved
        )

    def _pick_dynamic(
        self, host: HostAddress, chosen: list[tuple[HostAddress, int]], entropy: Entropy
    ) -> int:
        """Return a free dynamic port, using a few random attempts and then a full scan.

        The choice is random because the port of a task that just exited may still be in use on the host.
        """
        width = self._high - self._low + 1
        start = self._low
        for _ in range(_RANDOM_ATTEMPTS):
            start = self._low + int(entropy.uniform(0, width)) % width
            if self._is_free(host, start, chosen):
                return start
        for step in range(width):
            port = self._low + (start - self._low + step) % width
            if self._is_free(host, port, chosen):
                return port
        raise NoPortError("network: dynamic port selection failed")

    def _is_free(self, host: HostAddress, port: int, chosen: list[tuple[HostAddress, int]]) -> bool:
        return (
            not self._is_taken(host, port)
            and (host, port) not in chosen
            and port not in self._avoid
            and all(port != agent_port.port for agent_port in self._agent_ports)
        )

    def _reserve(self, chosen: list[tuple[HostAddress, int]]) -> None:
        for host, port in chosen:
            self._taken.setdefault(host.address, set()).add(port)


def _address_reserved(text: str) -> frozenset[int]:
    return parse_ports(text) if text else frozenset()
