"""What setup knows about each host, and about the paths between them."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from nomadpy.config.interfaces import is_host_local
from nomadpy.doctor.firewall_commands import PortRange
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.overlay import VXLAN_PORT, WIREGUARD_PORT


def tcp(port: int) -> PortRange:
    """Return a range of one TCP port."""
    return PortRange("tcp", port, port)


API, RPC, PROXY = tcp(4646), tcp(4647), tcp(4649)
WEB = (tcp(80), tcp(443))
TASKS = PortRange("tcp", 20000, 32000)
"""A probe of its last port stands for the whole range."""
WIREGUARD = PortRange("udp", WIREGUARD_PORT, WIREGUARD_PORT)
VXLAN = PortRange("udp", VXLAN_PORT, VXLAN_PORT)

UNAUTHENTICATED = (TASKS, TASKS._replace(protocol="udp"), VXLAN)
"""Setup opens these ports only to the addresses of other members."""

_MAX_CANDIDATES = 6


class Address(msgspec.Struct, frozen=True):
    """An IP address of a host."""

    ip: str
    interface: str
    mtu: int = 1500


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """A host's report on itself.

    addresses: IPv4 before IPv6, each starting with those of `uplink`, the interface with the default route.
    busy_ports: each with its program.
    zones: firewalld's, by interface. source_rules: the firewall's rules for single sources.
    is_custom: the user's configuration chooses addresses or ports.
    is_pinned, has_public_address: the generated configuration names a cluster address, or a public one.
    """

    addresses: list[Address] = []
    uplink: str = ""
    routes: list[str] = []
    has_wireguard: bool = True
    busy_ports: list[tuple[int, str]] = []
    free_mb: dict[str, int] = {}
    has_ufw: bool = False
    zones: dict[str, str] = {}
    source_rules: list[PortRange] = []
    is_custom: bool = False
    is_pinned: bool = False
    has_public_address: bool = False
    time_s: float = 0


@dataclass(eq=False, kw_only=True)
class Peer:
    """A host that is joining, or a member. The survey of a member that setup cannot log in to is empty.

    current: a member's address. requested: the value of -advertise. ssh_address: where the user's machine reaches it.
    may_move: whether a member may get another address. is_idle: it runs no tasks. clock_offset_s: ahead of the user's clock.
    gains_server: a client that becomes a server too, so nothing listens on its RPC port yet.
    is_rechecked: a member that is only being tested. ip_version: the version of the cluster's addresses; see `choose_ip_version`.
    """

    name: str
    is_server: bool
    is_client: bool
    survey: Survey = field(default_factory=Survey)
    current: str = ""
    requested: str = ""
    ssh_address: str = ""
    may_move: bool = False
    is_idle: bool = False
    gains_server: bool = False
    is_rechecked: bool = False
    clock_offset_s: float = 0
    ip_version: int = 4
    api: PortRange = API
    rpc: PortRange = RPC

    @property
    def is_changing(self) -> bool:
        """Whether the command is about this host."""
        return bool(self.requested or not self.current)

    @property
    def primary(self) -> str:
        """The address that the host would use by default, or "" if that is not known."""
        return next((a.ip for a in self.survey.addresses if a.interface == self.survey.uplink), "")

    @property
    def public(self) -> str:
        """The address at which the internet probably reaches the host, or ""."""
        forwarded = "" if self.has(self.ssh_address) else self.ssh_address
        return next(filter(is_public, (forwarded, self.primary)), "")

    @property
    def own_addresses(self) -> list[Address]:
        """The addresses that are not on a container bridge."""
        uplink = self.survey.uplink
        return [
            a
            for a in self.survey.addresses
            if a.interface == uplink or not is_host_local(a.interface)
        ]

    @property
    def candidates(self) -> list[str]:
        """The addresses that other hosts might reach it at."""
        if self.requested:
            return [self.requested]
        local = [address.ip for address in self.own_addresses]
        version = self.ip_version if self.has_ip_version(self.ip_version) else version_of(local[0])
        addresses = [ip for ip in local if version_of(ip) == version][:_MAX_CANDIDATES]
        if version_of(self.ssh_address) == version:
            addresses.append(self.ssh_address)
        return list(dict.fromkeys(filter(None, [self.current, *addresses])))

    def has_ip_version(self, version: int) -> bool:
        """Whether the host has an address of this version, or may have one because its addresses are not known."""
        own = self.own_addresses
        return not own or any(version_of(address.ip) == version for address in own)

    def has(self, ip: str) -> bool:
        """Whether one of the host's interfaces has this address."""
        return any(address.ip == ip for address in self.survey.addresses)

    def is_forwarded(self, ip: str) -> bool:
        """Whether packets for this address are known to reach the host only through NAT."""
        return bool(self.survey.addresses and destination_of(ip)) and not self.has(ip)

    def interface_mtu(self, ip: str) -> int:
        """Return the MTU from which the agent derives that of its tunnels, given its cluster address."""
        local = ip if self.has(ip) else self.primary
        return min(next((a.mtu for a in self.survey.addresses if a.ip == local), 1500), 9000)


@dataclass
class Path:
    """What got from one host to one address of another. A port that is in neither set was not measured.

    mtu: 0 if no UDP probe arrived. source: the address that the sender used. seen_as: the one that the receiver saw.
    """

    open: set[PortRange] = field(default_factory=set)
    blocked: set[PortRange] = field(default_factory=set)
    mtu: int = 0
    source: str = ""
    seen_as: str = ""


Paths = defaultdict[tuple[Peer | None, Peer, str], Path]
"""By sender, receiver and address. The sender None is the user's machine."""


def version_of(address: str) -> int:
    """Return the IP version of an address. A host name counts as IPv4."""
    return 6 if ":" in address else 4


def choose_ip_version(peers: Sequence[Peer]) -> int:
    """Return the IP version for new cluster addresses: 6 if a host has nothing else, or already uses it."""
    needs_ipv6 = any(
        not peer.has_ip_version(4) or version_of(peer.requested or peer.current) == 6
        for peer in peers
    )
    return 6 if needs_ipv6 else 4


def is_public(address: str) -> bool:
    """Whether others share the address's network. That includes a carrier's shared range."""
    ip = destination_of(address)
    return ip is not None and not ip.is_private


def needed_ports(sender: Peer, receiver: Peer) -> list[PortRange]:
    """Return the ports that one host connects to on another. Only one of the two tunnels will be used."""
    ports = [receiver.api, receiver.rpc] if receiver.is_server else []
    return ports + (
        [PROXY, TASKS, WIREGUARD, VXLAN] if sender.is_client and receiver.is_client else []
    )
