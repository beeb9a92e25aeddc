"""Choose each host's cluster address, tunnel settings and firewall rules from the measurements. Pure."""

from collections.abc import Sequence

from nomadpy.config.addresses import is_ip
from nomadpy.doctor import firewall_commands
from nomadpy.doctor.firewall_commands import PortRange
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.provisioning.network.facts import (
    TASKS,
    UNAUTHENTICATED,
    VXLAN,
    WIREGUARD,
    Path,
    Paths,
    Peer,
    is_public,
    version_of,
)

_TUNNEL_OVERHEAD = 80


class Layout:
    """addresses: each host's cluster address, or "" if it has no address to choose."""

    def __init__(self, peers: Sequence[Peer], paths: Paths, network: ClusterNetwork) -> None:
        self.peers, self.paths, self.network = peers, paths, network
        self.addresses: dict[Peer, str] = {}
        for peer in sorted(peers, key=lambda peer: not peer.current):
            is_fixed = peer.current and not self._should_move(peer)
            self.addresses[peer] = peer.requested or (peer.current if is_fixed else self.best(peer))

    @property
    def is_new(self) -> bool:
        """Whether no host is a member yet."""
        return not any(peer.current for peer in self.peers)

    @property
    def moves(self) -> list[Peer]:
        """The members that get another address."""
        return [peer for peer in self.peers if peer.current not in ("", self.addresses[peer])]

    def others(self, peer: Peer) -> list[Peer]:
        """Return every host except this one."""
        return [other for other in self.peers if other is not peer]

    def path(self, sender: Peer, receiver: Peer) -> Path:
        """Return the path to a host's cluster address."""
        return self.paths[sender, receiver, self.addresses[receiver]]

    def tunnel(self, first: Peer, second: Peer) -> PortRange | None:
        """Return the port of the tunnel that two hosts will have, if any."""
        if not (self.network.enabled and first.is_client and second.is_client):
            return None
        if first.survey.has_wireguard and second.survey.has_wireguard:
            return WIREGUARD
        return VXLAN if self.network.allow_unencrypted else None

    def blocked(self, sender: Peer, receiver: Peer, address: str = "") -> set[PortRange]:
        """Return the ports that the sender needs but does not reach, by default at the receiver's cluster address."""
        unused = {WIREGUARD, VXLAN} - {self.tunnel(sender, receiver)}
        return self.paths[sender, receiver, address or self.addresses[receiver]].blocked - unused

    def lacks_ip_version(self, sender: Peer, receiver: Peer) -> bool:
        """Whether the sender has no address from which it could reach the receiver's cluster address."""
        address = self.addresses[receiver]
        return is_ip(address) and not sender.has_ip_version(version_of(address))

    def best(self, peer: Peer) -> str:
        """Return the candidate that works best. Among equals, it is the one from which the host reaches the others."""
        sources = {self.path(peer, other).source for other in self.addresses}
        return min(
            peer.candidates, key=lambda ip: (self._faults(peer, ip), ip not in sources), default=""
        )

    def is_outbound_only(self, peer: Peer) -> bool:
        """Whether NAT hides the host from another one, which has no way back to it."""
        return any(
            peer.is_forwarded(self.path(peer, other).seen_as) and not self.path(other, peer).open
            for other in self.others(peer)
        )

    def is_on_internet(self, peer: Peer, address: str) -> bool:
        """Whether an address is public, other than on a VPN's interface."""
        return is_public(address) and not any(
            own.ip == address and own.interface != peer.survey.uplink
            for own in peer.survey.addresses
        )

    def path_mtu(self, peer: Peer) -> int:
        """Return the smallest MTU between this host and another, or 0 if none was measured."""
        paths = [
            path
            for other in self.others(peer)
            for path in (self.path(peer, other), self.path(other, peer))
        ]
        return min((path.mtu for path in paths if path.mtu), default=0)

    def settings(self, peer: Peer) -> str:
        """Return the configuration for what the agent cannot see from its own interfaces, or ""."""
        lines = ["    behind_nat = true\n"] if self.is_outbound_only(peer) else []
        if 0 < (mtu := self.path_mtu(peer)) < peer.interface_mtu(self.addresses[peer]):
            lines.append(f"    mtu = {max(mtu - _TUNNEL_OVERHEAD, 576)}\n")
        header = "# Measured by `nomadpy cluster`. To override it, use another .hcl file in this directory."
        return (
            f"{header}\nclient {{\n  cluster_network {{\n{''.join(lines)}  }}\n}}\n"
            if lines
            else ""
        )

    def firewall_commands(self, peer: Peer) -> list[str]:
        """Return the ufw or firewalld commands for a host's blocked ports.

        Task ports and VXLAN have no authentication, so they are opened only to a host whose source address was seen.
        """
        ports = set(self.paths[None, peer, peer.public].blocked)
        for sender in self.others(peer):
            if self.lacks_ip_version(sender, peer) or self.lacks_ip_version(peer, sender):
                continue
            blocked, path = self.blocked(sender, peer), self.path(sender, peer)
            ports |= blocked - {TASKS, VXLAN}
            if source := path.seen_as or path.source:
                private = self._missing_private_ports(sender, peer)
                ports |= {port._replace(source=source) for port in private}
        ports -= set(peer.survey.source_rules)
        commands = firewall_commands.ufw(sorted(ports)) if peer.survey.has_ufw else []
        zones = {peer.survey.zones.get(address.interface, "") for address in peer.own_addresses}
        for zone in sorted(zones - {""}) if ports else ():
            commands += firewall_commands.firewalld(zone, sorted(ports))
        return commands

    def _missing_private_ports(self, sender: Peer, peer: Peer) -> set[PortRange]:
        """Hosts without WireGuard get the rule for VXLAN before it is allowed, so that allowing it is enough."""
        has_wireguard = sender.survey.has_wireguard and peer.survey.has_wireguard
        if self.blocked(sender, peer) & {TASKS, VXLAN}:
            return {*UNAUTHENTICATED} - {VXLAN} if has_wireguard else {*UNAUTHENTICATED}
        # A member drops VXLAN that is not its peers' traffic, so a probe cannot show whether the port is open.
        is_untested = peer.is_rechecked and self.tunnel(sender, peer) == VXLAN
        return {VXLAN} if is_untested else set()

    def _faults(self, peer: Peer, address: str) -> tuple[int, int, bool]:
        """Return how many hosts miss the RPC port, how many ports are missed in all, and whether VXLAN would be exposed."""
        blocked = [self.blocked(other, peer, address) for other in self.others(peer)]
        has_vxlan = any(self.tunnel(peer, other) == VXLAN for other in self.others(peer))
        if self.is_new and peer.is_client:  # Its owner has had no chance to allow VXLAN yet.
            has_vxlan = any(
                o.is_client and self.tunnel(peer, o) != WIREGUARD for o in self.others(peer)
            )
        # A private address is the safer one only if it works.
        is_reached = any(self.paths[other, peer, address].open for other in self.others(peer))
        return (
            sum(peer.rpc in ports for ports in blocked),
            sum(map(len, blocked)),
            has_vxlan and (self.is_on_internet(peer, address) or not is_reached),
        )

    def _should_move(self, peer: Peer) -> bool:
        """A first host got its address before there was anything to measure. With tasks, it moves only if it must."""
        now, best = self._faults(peer, peer.current), self._faults(peer, self.best(peer))
        is_free = peer.is_idle and not peer.survey.is_pinned
        return peer.may_move and not best[0] and (now[0] > 0 or (is_free and best < now))
