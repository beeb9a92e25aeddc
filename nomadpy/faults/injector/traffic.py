"""Decide which of an allocation's packets, connections and DNS queries a fault applies to. Pure."""

import contextlib
import ipaddress
import socket
from collections.abc import Iterator

import msgspec

from nomadpy.agent.proxy.sockets.namespace_sockets import MARK as PROXY_MARK
from nomadpy.agent.resets.sockets import FAULT_RESET_DSCP

REJECT_MARK = 0x6E710000
"""Only the fault's process sets this mark, so the rules that reject packets have no effect without it."""
CUT_SENT = "cut-sent"
CUT_RECEIVED = "cut-received"
CUTS = ("cut", CUT_SENT, CUT_RECEIVED)
_TWO_WAY_KINDS = ("cut", "reset")
_IPV6_HEADER, _UDP_HEADER, _DNS_HEADER = 40, 8, 12

Endpoint = tuple[str, int]
"""An address and a port, where 0 is every port."""


class Traffic(msgspec.Struct, frozen=True, kw_only=True):
    """A selection of traffic, by the addresses that tasks see.

    external: all that leaves the network namespace. gateway_ports: more peers, at the default gateway. mesh_ports: where
    the proxy connects to tasks over loopback. names: the DNS labels to fail, unless `external` fails all.
    host_name: a whole name to fail instead, with or without a search domain. local_port: limits `external` to one of the tasks' ports.
    """

    external: bool = False
    peers: tuple[Endpoint, ...] = ()
    gateway_ports: tuple[int, ...] = ()
    mesh_ports: tuple[int, ...] = ()
    names: tuple[str, ...] = ()
    host_name: str = ""
    local_port: int = 0

    def has_connection(self, local: Endpoint, peer: Endpoint) -> bool:
        """Whether a TCP connection is selected."""
        is_internal = peer[0] == local[0] or ipaddress.ip_address(peer[0]).is_loopback
        is_external = self.external and not is_internal and self.local_port in (0, local[1])
        if is_external or local[1] in self.mesh_ports:
            return True
        return peer in self.peers or (peer[0], 0) in self.peers

    def has_query(self, packet: bytes) -> bool:
        """Whether a packet to port 53 is selected. A tag or index can precede the name of a service."""
        if self.external:
            return True
        labels = query_labels(packet)
        if self.host_name:
            return ".".join([*labels, ""]).startswith(f"{self.host_name}.")
        candidates = labels[:2] if {"service", "alloc"}.intersection(labels) else labels[:1]
        return not set(map(_normalized, candidates)).isdisjoint(map(_normalized, self.names))


def rules_for(kind: str, traffic: Traffic, queue: int, ip_version: int) -> dict[str, list[str]]:
    """Return the iptables rules by table. The mangle table's OUTPUT chain precedes the allocation's redirects."""
    rejected = f"-m mark --mark {REJECT_MARK} -j REJECT"
    resets = [f"{chain} -p tcp {rejected} --reject-with tcp-reset" for chain in ("INPUT", "OUTPUT")]
    if kind == "dns":
        matches = [f"OUTPUT -p {protocol} --dport 53" for protocol in ("udp", "tcp")]
        filters = [*resets, f"OUTPUT -p udp {rejected}"]
    elif kind == "reset":
        pairs = _matches(traffic, ip_version, ("tcp",), "-p tcp")
        matches = [f"{match} --tcp-flags RST NONE" for pair in pairs for match in pair]
        filters = resets
    else:
        # Like ARP, neighbor discovery keeps working, so that traffic resumes as soon as the fault ends.
        pairs = _matches(traffic, ip_version, ("tcp", "udp"), "! -p 58")
        matches = [match for pair in pairs for match in _directed(kind, *pair)]
        filters = []
    if traffic.external and kind != "dns":
        matches += _proxy_matches(kind, traffic)
    mangles = [f"{match} -j NFQUEUE --queue-num {queue} --queue-bypass" for match in matches]
    if kind == "reset" and ip_version == 4:
        # A packet loses its mark when it leaves the namespace, but keeps its DSCP.
        mangles.append(
            f"POSTROUTING -p tcp --tcp-flags RST RST -j DSCP --set-dscp {FAULT_RESET_DSCP}"
        )
    return {"mangle": mangles, "filter": filters}


def query_labels(packet: bytes) -> list[str]:
    """Return the labels of the name in an IP packet with a DNS query over UDP, or [] for any other packet."""
    with contextlib.suppress(IndexError):
        is_ipv4 = packet[0] >> 4 == 4
        if packet[9 if is_ipv4 else 6] == socket.IPPROTO_UDP:
            offset = ((packet[0] & 15) * 4 if is_ipv4 else _IPV6_HEADER) + _UDP_HEADER + _DNS_HEADER
            labels = []
            while length := packet[offset]:
                labels.append(packet[offset + 1 : offset + 1 + length].decode("latin-1").lower())
                offset += 1 + length
            return labels
    return []


def _directed(kind: str, sent: str, received: str) -> tuple[str, ...]:
    if kind in _TWO_WAY_KINDS:
        return sent, received
    return (received,) if kind == CUT_RECEIVED else (sent,)


def _matches(
    traffic: Traffic, ip_version: int, protocols: tuple[str, ...], any_port: str
) -> Iterator[tuple[str, str]]:
    """Yield the matches for the packets that tasks send and receive."""
    if traffic.local_port:
        for protocol in protocols:
            yield (
                f"OUTPUT ! -o lo -p {protocol} --sport {traffic.local_port}",
                f"INPUT ! -i lo -p {protocol} --dport {traffic.local_port}",
            )
    elif traffic.external:
        yield f"OUTPUT ! -o lo {any_port}", f"INPUT ! -i lo {any_port}"
    for text, port in traffic.peers:
        try:
            # Jobs choose some addresses. Packing drops an IPv6 zone, which can be any text.
            address = ipaddress.ip_address(ipaddress.ip_address(text).packed)
        except ValueError:
            continue  # A service can register a host name.
        if address.version != ip_version:
            continue
        sent, received = f"OUTPUT -d {address}", f"INPUT -s {address}"
        if port:
            for protocol in protocols:
                yield (
                    f"{sent} -p {protocol} --dport {port}",
                    f"{received} -p {protocol} --sport {port}",
                )
        else:
            yield f"{sent} {any_port}", f"{received} {any_port}"


def _proxy_matches(kind: str, traffic: Traffic) -> Iterator[str]:
    """The proxy connects from inside the namespace for Connect, and to preserve a client's address."""
    no_resets = "-p tcp --tcp-flags RST NONE"
    for port in traffic.mesh_ports:
        # The proxy treats a local handshake that does not complete immediately as refused.
        sent = f"OUTPUT -o lo -p tcp --tcp-flags SYN,RST NONE --sport {port}"
        yield from _directed(kind, sent, f"INPUT -i lo {no_resets} --dport {port}")
    if kind in (*_TWO_WAY_KINDS, CUT_RECEIVED):
        from_proxy = f"INPUT -i lo -m mark --mark {PROXY_MARK}"
        if traffic.local_port:
            yield f"{from_proxy} {no_resets} --dport {traffic.local_port}"
        else:
            yield f"{from_proxy} {no_resets if kind == 'reset' else ''}"


def _normalized(label: str) -> str:
    """Stacks resolve underscores as hyphens, and SRV queries start with an underscore."""
    return label.lower().removeprefix("_").replace("_", "-")
