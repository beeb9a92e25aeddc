"""Tell the client's other components whether the node takes part in the cluster network."""

import asyncio
from ipaddress import IPv4Address, IPv4Network

import msgspec

from nomadpy.models.network.overlay import ClusterNetwork, gateway_of
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

BRIDGE = "nomadpy0"
WIREGUARD = "nomadpy-wg"
VXLAN = "nomadpy-vx"
TUNNEL_INTERFACES, OWN_INTERFACES = '"nomadpy-*"', '"nomadpy*"'
"""nftables patterns for the tunnels, and for those and the bridge. A prefix is cheaper to match than a set of names."""
STATE_DIR_NAME = "overlay"
"""The directory in the client's state directory with its keys and its copy of the subnet table."""


class HostPorts(msgspec.Struct, frozen=True):
    """The dynamic ports at a node's IPv4 address, which other nodes reach at its gateway."""

    address: str
    ports: str


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A node's place in the cluster network. `tunnels` has WIREGUARD, VXLAN, both or, on a single host, neither.

    is_ipv6: whether its tunnels end at an IPv6 address. The addresses inside them are always IPv4.
    host_ports: set if traffic to the node's own address would cross the internet.
    """

    config: ClusterNetwork
    subnet: str
    tunnels: tuple[str, ...]
    mtu: int
    bridge: str = BRIDGE
    is_ipv6: bool = False
    host_ports: HostPorts | None = None

    @property
    def gateway(self) -> str:
        """The host's address on the bridge and on the tunnels."""
        return gateway_of(self.subnet)

    @property
    def any_gateway(self) -> str:
        """The nftables test for whether an address is some node's gateway."""
        pool = IPv4Network(self.config.cidr)
        mask = IPv4Address(int(pool.netmask) | int(IPv4Network(self.subnet).hostmask))
        return f"& {mask} == {pool.network_address + 1}"


class Membership:
    """`member` is None while the node is not in the cluster network, and `problem` is the reason if it failed to join.

    With both set, running allocations are connected but new ones use the local bridge. `decided` is clear
    until the first attempt to join has ended, if the cluster has a network.
    """

    def __init__(self) -> None:
        self.member: Member | None = None
        self.problem = ""
        self.decided = asyncio.Event()
        self.changes = ChangeNotifier()

    @property
    def for_new_allocations(self) -> Member | None:
        """The network that a new `bridge` allocation joins, or None for the local bridge."""
        member = self.member
        return member if member and member.config.enabled and not self.problem else None

    def update(self, member: Member | None, problem: str = "") -> None:
        """Publish the result of an attempt to join."""
        self.decided.set()
        if (member, problem) != (self.member, self.problem):
            self.member, self.problem = member, problem
            self.changes.beat()


def cni_network(subnet: str) -> str:
    """Return the name of a subnet's CNI network, which keeps its address leases apart from those of a former subnet."""
    return f"{BRIDGE}-{subnet.replace('/', '-')}"
