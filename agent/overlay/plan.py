"""Translate the subnet table into input for `ip`, `bridge`, `nft` and `wg`. Pure.

Each peer has one route. Two nodes use WireGuard if both have it, and otherwise VXLAN if both allow it and their
addresses are of the same family.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network

from nomadpy.agent.network.xfrm import ANY_IPV4, ANY_IPV6, TUNNEL_PRIORITIES, Policy
from nomadpy.agent.overlay.membership import (
    BRIDGE,
    OWN_INTERFACES,
    TUNNEL_INTERFACES,
    VXLAN,
    WIREGUARD,
    Member,
)
from nomadpy.agent.overlay.peers import Change
from nomadpy.models.network.overlay import VXLAN_PORT, WIREGUARD_PORT, NodeSubnet, gateway_of

TABLE = "nomadpy_overlay"
KEEPALIVE_S = 25
"""Short enough for common NAT timeouts, as WireGuard's documentation recommends."""
OVERHEAD = {WIREGUARD: 80, VXLAN: 50}
"""Bytes that a tunnel adds to each packet. WireGuard's value allows for an IPv6 endpoint."""
_VXLAN_OVERHEAD_IPV6 = 70
# The source address of the inner packet follows the UDP (8), VXLAN (8) and Ethernet (14) headers and 12 bytes of IPv4.
_INNER_SOURCE = f"@th,{(8 + 8 + 14 + 12) * 8},32"


@dataclass
class Batch:
    """The lines for each program."""

    ip: list[str] = field(default_factory=list)
    bridge: list[str] = field(default_factory=list)
    nft: list[str] = field(default_factory=list)
    wg: list[str] = field(default_factory=list)


def tunnel_to(member: Member, peer: NodeSubnet | None) -> str:
    """Return the interface that reaches a peer, or "" if there is none or it is this node."""
    if peer is None or peer.subnet == member.subnet:
        return ""
    if WIREGUARD in member.tunnels and peer.endpoint.public_key:
        return WIREGUARD
    has_vxlan = VXLAN in member.tunnels and peer.endpoint.accepts_vxlan(over_ipv6=member.is_ipv6)
    return VXLAN if has_vxlan else ""


def overhead(tunnels: Iterable[str], *, is_ipv6: bool) -> int:
    """Return the most bytes that one of these tunnels, or else any tunnel, adds to a packet."""
    sizes = {**OVERHEAD, VXLAN: _VXLAN_OVERHEAD_IPV6} if is_ipv6 else OVERHEAD
    return max((sizes[tunnel] for tunnel in tunnels), default=max(sizes.values()))


def mac_of(subnet: str) -> str:
    """Return the MAC address of a node's bridge and VXLAN interface, which every node can derive."""
    return f"02:6e:{IPv4Address(gateway_of(subnet)).packed.hex(':')}"


def batch_for(member: Member, changes: Iterable[Change], *, keepalive: bool) -> Batch:
    """Return the lines that apply changes. Removals come first, because a key can move to another subnet."""
    batch, changes = Batch(), list(changes)
    for old, new in changes:
        if old is not None and (tunnel := tunnel_to(member, old)):
            successor = new if tunnel_to(member, new) == tunnel else None
            _remove(batch, tunnel, old, successor)
    for old, new in changes:
        if new is not None and (tunnel := tunnel_to(member, new)):
            route = f"route replace {new.subnet} dev {tunnel} src {member.gateway}"
            if tunnel == WIREGUARD:
                batch.ip.append(route)
                known = old if tunnel_to(member, old) == WIREGUARD else None
                batch.wg.append(_wireguard_peer(known, new, keepalive=keepalive))
            else:
                hop, mac = gateway_of(new.subnet), mac_of(new.subnet)
                batch.ip.append(f"neigh replace {hop} lladdr {mac} dev {VXLAN} nud permanent")
                batch.ip.append(f"{route} via {hop} onlink")
                batch.bridge.append(f"fdb replace {mac} dev {VXLAN} dst {new.endpoint.address}")
                batch.nft.append(f"add element {_sender(new)}")
    return batch


def _remove(batch: Batch, tunnel: str, old: NodeSubnet, successor: NodeSubnet | None) -> None:
    if successor is None:
        batch.ip.append(f"route del {old.subnet} dev {tunnel}")
    if tunnel == WIREGUARD:
        if successor is None or successor.endpoint.public_key != old.endpoint.public_key:
            batch.wg.append(f"peer {old.endpoint.public_key} remove")
        return
    batch.nft.append(f"delete element {_sender(old)}")
    if successor is None:
        batch.ip.append(f"neigh del {gateway_of(old.subnet)} dev {VXLAN}")
        batch.bridge.append(f"fdb del {mac_of(old.subnet)} dev {VXLAN} dst {old.endpoint.address}")


def _wireguard_peer(old: NodeSubnet | None, new: NodeSubnet, *, keepalive: bool) -> str:
    line = f"peer {new.endpoint.public_key} allowed-ips {new.subnet}"
    address = new.endpoint.address
    # The kernel may have learned a better endpoint from the peer's packets, such as the address of its NAT.
    if old is None or (old.endpoint.public_key, old.endpoint.address) != (
        new.endpoint.public_key,
        address,
    ):
        line += f" endpoint {f'[{address}]' if ':' in address else address}:{WIREGUARD_PORT}"
    return f"{line} persistent-keepalive {KEEPALIVE_S if keepalive else 'off'}"


def _sender(peer: NodeSubnet) -> str:
    """Return the set that admits a VXLAN peer, followed by the peer's element."""
    family = "ip6" if peer.endpoint.is_ipv6 else "ip"
    subnet = int(IPv4Network(peer.subnet).network_address)
    return f"{family} {TABLE} senders {{ {peer.endpoint.address} . {subnet:#x} }}"


def vxlan_policies(peer_addresses: Iterable[str], *, is_ipv6: bool = False) -> list[Policy]:
    """Return the IPsec policies that accept VXLAN only from other nodes, even after the ruleset is flushed."""
    allow, block = TUNNEL_PRIORITIES[:2]
    anywhere, prefix = (ANY_IPV6, 128) if is_ipv6 else (ANY_IPV4, 32)
    port = (anywhere, "udp", VXLAN_PORT)
    return [
        *(Policy(allow, "allow", "in", f"{address}/{prefix}", *port) for address in peer_addresses),
        Policy(block, "block", "in", anywhere, *port),
    ]


def ruleset(member: Member) -> list[str]:
    """Return the nftables commands that replace the table, without the elements for VXLAN peers.

    WireGuard itself checks that a peer sends only from its own subnet. For VXLAN, the set `senders` pairs each node's
    address with its subnet. Tasks must not reach the VXLAN port, because masquerading would give their packets the node's
    address. The host's ports stay closed to other nodes' allocations, because those rely on knowing who is calling.
    VXLAN's outer packets skip connection tracking, because the inner ones are tracked. Neighbors on the bridge must keep
    talking through the host, where policy applies, so they get no ICMP redirects. Every hook and rule costs throughput.
    """
    cidr, mask = member.config.cidr, int(IPv4Network(member.subnet).netmask)
    own_interfaces, tunnels = OWN_INTERFACES, TUNNEL_INTERFACES
    notrack = f"udp dport {VXLAN_PORT} ip daddr != {cidr} notrack"
    untracked = f"""
            chain prerouting {{
                type filter hook prerouting priority raw
                {notrack}
            }}"""
    if VXLAN not in member.tunnels:
        notrack = untracked = ""
    translation, to_host_ports = _host_port_rules(member)
    text = f"""
        table ip {TABLE}
        delete table ip {TABLE}
        table ip {TABLE} {{
            set senders {{
                typeof ip saddr . {_INNER_SOURCE}
            }}
            {untracked}
            {translation}
            chain output {{
                type filter hook output priority raw
                {notrack}
                icmp type redirect oifname "{BRIDGE}" drop
            }}
            chain input {{
                type filter hook input priority filter - 10
                udp dport {VXLAN_PORT} ip saddr . {_INNER_SOURCE} & {mask:#x} @senders accept
                udp dport {VXLAN_PORT} drop
                {to_host_ports}
                iifname {tunnels} ip protocol != icmp ct state != {{ established, related }} drop
            }}
            chain forward {{
                type filter hook forward priority filter - 10
                tcp flags & (syn | rst) == syn oifname {tunnels} tcp option maxseg size set rt mtu
                iifname {own_interfaces} oifname {own_interfaces} ct state established accept
                iifname "{BRIDGE}" ip saddr != {member.subnet} drop
                {to_host_ports}
                iifname {tunnels} oifname != "{BRIDGE}" ct state != {{ established, related }} drop
                iifname != {own_interfaces} oifname "{BRIDGE}" ip saddr {cidr} drop
                iifname "{BRIDGE}" oifname != {own_interfaces} ip daddr {cidr} reject
                udp dport {VXLAN_PORT} ip daddr != {cidr} drop
            }}
        }}
        table ip6 {TABLE}
        delete table ip6 {TABLE}"""
    if has_ipv6_table(member):
        text += _ipv6_table(mask)
    return [line.strip() for line in text.strip().splitlines()]


def _host_port_rules(member: Member) -> tuple[str, str]:
    """Return the chains that lead from the gateway's dynamic ports to the host's, and the rules that accept those connections.

    They rewrite addresses outside of connection tracking, because a connection gets only one DNAT, and Docker needs that.
    """
    if member.host_ports is None:
        return "", ""
    address, ports = member.host_ports.address, member.host_ports.ports
    from_node = f"iifname {TUNNEL_INTERFACES} ip saddr {member.any_gateway}"
    chains = f"""
        chain to_host {{
            type filter hook prerouting priority raw
            {from_node} ip daddr {member.gateway} meta l4proto {{ tcp, udp }} th dport {ports} ip daddr set {address}
        }}
        chain from_host {{
            type filter hook postrouting priority srcnat + 10
            oifname {TUNNEL_INTERFACES} ip saddr {address} ip daddr {member.any_gateway} ip saddr set {member.gateway}
        }}"""
    accepted = (
        f"{from_node} meta l4proto {protocol} ct original ip daddr {address} ct original proto-dst {ports} accept"
        for protocol in ("tcp", "udp")
    )
    return chains, "\n".join(accepted)


def has_ipv6_table(member: Member) -> bool:
    """Whether the node needs rules for VXLAN's outer packets over IPv6."""
    return member.is_ipv6 and VXLAN in member.tunnels


def _ipv6_table(mask: int) -> str:
    return f"""
        table ip6 {TABLE} {{
            set senders {{
                typeof ip6 saddr . {_INNER_SOURCE}
            }}
            chain prerouting {{
                type filter hook prerouting priority raw
                udp dport {VXLAN_PORT} notrack
            }}
            chain output {{
                type filter hook output priority raw
                udp dport {VXLAN_PORT} notrack
            }}
            chain input {{
                type filter hook input priority filter - 10
                udp dport {VXLAN_PORT} ip6 saddr . {_INNER_SOURCE} & {mask:#x} @senders accept
                udp dport {VXLAN_PORT} drop
            }}
            chain forward {{
                type filter hook forward priority filter - 10
                udp dport {VXLAN_PORT} drop
            }}
        }}"""
