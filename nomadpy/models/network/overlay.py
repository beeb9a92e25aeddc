"""The cluster network: its settings, and the subnet and tunnel endpoint of each node."""

from collections.abc import Iterable
from ipaddress import IPv4Network
from typing import Literal

from nomadpy.models.base import Wire

WIREGUARD_PORT = 4650
VXLAN_PORT = 4651

BACKEND_ATTRIBUTE = "unique.network.cluster.backend"
"""The node attribute with its tunnels: "wireguard", "vxlan", both with a comma between them, or NO_TUNNEL."""
NOT_JOINED = "the node has not joined yet: if this lasts, upgrade its agent"
NO_TUNNEL = "local"
PROBLEM_ATTRIBUTE = "unique.network.cluster.unavailable"
"""The node attribute that explains why new allocations do not join the cluster network."""
TUNNELED_PORTS_ATTRIBUTE = "unique.network.cluster.host-ports"
"""The range of host ports, as in "20000-32000", that other nodes reach through the tunnel at the node's gateway."""
NAT_ATTRIBUTE = "unique.network.nat-address"
"""The attribute of a node behind NAT: the address that is forwarded to it, or its own if there is none."""
PUBLIC_ATTRIBUTE = "unique.network.public-address"
"""The node attribute with the address at which users reach it, if that is not its cluster address."""
FORWARDED_ATTRIBUTE = "unique.network.public-forwarded"
"""Set if the public address is not on an interface, so that NAT leads from it to the tasks' host ports."""
IPV6_ONLY_ATTRIBUTE = "unique.network.ipv6-only"
"""Set if the host's only default route is for IPv6, so that tasks in the cluster network have no way out."""

_RANGES = (
    ("10.64.0.0/12", "10.63.0.0/16"),
    ("10.24.0.0/13", "10.23.0.0/16"),
    ("10.208.0.0/12", "10.207.0.0/16"),
    # These suit hosts that route all of 10.0.0.0/8.
    ("198.18.0.0/16", "198.19.0.0/16"),
    ("172.28.0.0/15", "172.27.0.0/16"),
)
"""The first pair avoids the default networks of AWS, Google Cloud (10.128.0.0/9), DigitalOcean, Hetzner, Docker and Podman."""
_SHORTEST_SPECIFIC_PREFIX = 8

CLOSED_BY_DEFAULT_FORMAT = 16
"""From this format, dynamic ports are closed to outsiders, and isolation covers host mode, mapped ports and the proxy."""

SubnetState = Literal["active", "retired", "released"]


class ClusterNetwork(Wire, frozen=True, kw_only=True):
    """The cluster's settings. `modify_index` is 0 until they are first written.

    enabled: whether new allocations join. cidr: divided into node subnets of length `node_prefix`. service_cidr: reserved
    for virtual service addresses. allow_unencrypted: whether nodes without WireGuard may use VXLAN.
    isolate_namespaces: whether connections between namespaces need an `allow_from` entry.
    """

    enabled: bool = False
    cidr: str = "10.160.0.0/11"
    node_prefix: int = 24
    service_cidr: str = "10.159.0.0/16"
    allow_unencrypted: bool = False
    isolate_namespaces: bool = False
    modify_index: int = 0


class Endpoint(Wire, frozen=True, kw_only=True):
    """How other nodes reach a node's tunnels. `public_key` is "" without WireGuard."""

    address: str = ""
    public_key: str = ""
    vxlan: bool = False
    """Set only with an IPv4 address, because older nodes would add any such peer to their IPv4 rules."""

    @property
    def is_ipv6(self) -> bool:
        """Whether the address is an IPv6 address."""
        return ":" in self.address

    def accepts_vxlan(self, *, over_ipv6: bool) -> bool:
        """Whether a node with an address of that family can use VXLAN with this one, if the cluster allows it."""
        return self.is_ipv6 if over_ipv6 else self.vxlan


class NodeSubnet(Wire, frozen=True, kw_only=True):
    """A subnet and its owner.

    active: other nodes route to it. retired: they do not, but it stays reserved, because a node that was removed from the
    cluster may still run allocations. released: the node left, or an operator confirmed that it is gone, so it can be reassigned.
    """

    subnet: str
    node_id: str
    node_name: str = ""
    state: SubnetState = "active"
    endpoint: Endpoint = Endpoint()
    modify_index: int = 0


class NetworkNode(Wire, frozen=True, kw_only=True):
    """A row of `network status`. `status` is the node's status, or "retired" for a subnet that is only reserved."""

    id: str
    name: str
    status: str
    subnet: str = ""
    address: str = ""
    backend: str = ""
    problem: str = ""


class NetworkStatus(Wire, frozen=True, kw_only=True):
    """The response of GET /v1/network/status."""

    config: ClusterNetwork
    nodes: list[NetworkNode]


class TunnelCheck(Wire, frozen=True, kw_only=True):
    """A row of GET /v1/network/tunnels: the nodes that one node could not ping. error: why it was not checked."""

    name: str
    unreachable: tuple[str, ...] = ()
    error: str = ""


class SubnetReleaseRequest(Wire, frozen=True, kw_only=True):
    subnets: list[str] | None = None


def gateway_of(subnet: str) -> str:
    """Return the node's own address in its subnet, which is also the source of what the host sends to other nodes."""
    return str(IPv4Network(subnet).network_address + 1)


def overlapping(ranges: Iterable[str], in_use: Iterable[str]) -> list[str]:
    """Return the IPv4 addresses and routes that overlap a range. Default routes, such as a VPN's 0.0.0.0/1, do not count."""
    blocks = [IPv4Network(cidr) for cidr in ranges]
    return [
        str(network)
        for network in (IPv4Network(text, strict=False) for text in in_use)
        if network.prefixlen >= _SHORTEST_SPECIFIC_PREFIX and any(map(network.overlaps, blocks))
    ]


def free_ranges(in_use: Iterable[str]) -> tuple[str, str] | None:
    """Return a `cidr` and a `service_cidr` for hosts with these IPv4 addresses and routes."""
    networks = list(in_use)
    return next((pair for pair in _RANGES if not overlapping(pair, networks)), None)


def settings_problem(config: ClusterNetwork) -> str:
    """Return why the settings are invalid, or ""."""
    networks = []
    for name, text in (("cidr", config.cidr), ("service_cidr", config.service_cidr)):
        try:
            network = IPv4Network(text)
        except ValueError:
            network = None
        if network is None or str(network) != text or not 8 <= network.prefixlen <= 24:
            return f"{name} must be an IPv4 CIDR block from /8 to /24, such as 10.160.0.0/16, not {text!r}"
        if (
            network.is_global
            or network.is_loopback
            or network.is_link_local
            or network.is_multicast
        ):
            return f"{name} must be a private address range, not {text}"
        networks.append(network)
    if networks[0].overlaps(networks[1]):
        return f"cidr {config.cidr} overlaps service_cidr {config.service_cidr}"
    shortest, longest = networks[0].prefixlen + 1, min(networks[0].prefixlen + 16, 28)
    if not shortest <= config.node_prefix <= longest:
        return f"node_prefix must be between {shortest} and {longest} for {config.cidr}, not {config.node_prefix}"
    return ""
