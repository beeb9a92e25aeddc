"""Express a node's perimeter as nftables rules and as IPsec policies. Pure.

Both match a packet as it arrived, before DNAT, so one rule covers every network mode and driver. nftables recognizes
tasks by their interface, which cannot be forged. The policies go by source address, but survive a flush of the ruleset.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from nomadpy.agent.network.task_interfaces import TaskInterfaces
from nomadpy.agent.network.xfrm import ANY_IPV4, ANY_IPV6, PERIMETER_PRIORITIES, Policy
from nomadpy.agent.overlay.membership import BRIDGE, VXLAN, WIREGUARD
from nomadpy.models.network.addresses import is_within
from nomadpy.models.network.perimeter import BY_SETTING, Perimeter

_INTERFACE = re.compile(r"[\w.-]{1,15}", re.ASCII)
_FAMILIES = (("ip", ANY_IPV4), ("ip6", ANY_IPV6))
# The tiers allow everything from a task, so the metadata policies come first.
METADATA_PRIORITIES, TIER_PRIORITIES = PERIMETER_PRIORITIES[:2], PERIMETER_PRIORITIES[2:]
METADATA_SERVICES = (
    "169.254.169.254/32",  # Most clouds.
    "169.254.42.42/32",  # Scaleway.
    "100.100.100.200/32",  # Alibaba Cloud.
    "168.63.129.16/32",  # Azure's host agent.
    "fd00:ec2::254/128",
    "fd20:ce::254/128",
)
METADATA_PORTS = (80, 443, 8080, 32526)
"""Some clouds serve DNS and NTP at the same address, so only their HTTP ports are closed."""


class Metadata(NamedTuple):
    """Closes the `services` to every packet that the host forwards, except from the `granted` CIDR blocks."""

    services: tuple[str, ...]
    granted: tuple[str, ...] = ()


class Tier(NamedTuple):
    """Closes ports, except to `sources` and to the sources of earlier tiers.

    ports: on the host's addresses. container_ports: on the container bridges. networks: closed on every port.
    """

    sources: tuple[str, ...]
    ports: tuple[int, ...]
    container_ports: tuple[int, ...]
    networks: tuple[str, ...] = ()


class Rules(NamedTuple):
    """local_sources: the CIDR blocks behind `interfaces`. bridges: the container bridges' subnets."""

    interfaces: tuple[str, ...]
    local_sources: tuple[str, ...]
    bridges: tuple[str, ...]
    tiers: tuple[Tier, ...]
    metadata: Metadata | None = None


def rules_for(
    perimeter: Perimeter,
    networks: Iterable[str],
    host: TaskInterfaces,
    cluster_cidr: str,
    metadata: Metadata | None = None,
) -> Rules | None:
    """Return None if nothing is closed. networks: the task addresses that outsiders must not route to."""

    def without_host(cidrs: Iterable[str]) -> tuple[str, ...]:
        # Closing a bridge's range would cut off a host whose LAN overlaps it, and trusting it would admit that LAN.
        return tuple(
            cidr
            for cidr in sorted(set(cidrs))
            if cidr and not any(is_within(cidr, address) for address in host.external)
        )

    def tier(sources: Iterable[str], *, by_setting: bool) -> Tier:
        rows = [row for row in closed if (row.reason == BY_SETTING) == by_setting]
        return Tier(
            tuple(sorted(set(sources))),
            tuple(sorted({row.port for row in rows})),
            tuple(sorted({row.container_port for row in rows} - {0})),
            () if by_setting else closed_networks,
        )

    closed = [row for rows in perimeter.ports.values() for row in rows]
    closed_networks = without_host(networks)
    if not closed and not closed_networks:
        return Rules((), (), (), (), metadata) if metadata else None
    own = [host_block(address) for address in (*host.external, "::1")]
    return Rules(
        interfaces=tuple(
            filter(_INTERFACE.fullmatch, sorted({*host.names, BRIDGE, VXLAN, WIREGUARD}))
        ),
        local_sources=("127.0.0.0/8", *own, *without_host((*host.subnets, cluster_cidr))),
        bridges=without_host(host.subnets),
        tiers=(
            tier(perimeter.trusted, by_setting=False),
            tier(perimeter.allowed or (), by_setting=True),
        ),
        metadata=metadata,
    )


def host_block(address: str) -> str:
    """Return the CIDR block of a single address."""
    return f"{address}/{128 if ':' in address else 32}"


def nft_script(table: str, rules: Rules | None) -> str:
    """Return the transaction that replaces a table, or deletes it."""
    lines = [f"add table inet {table}", f"delete table inet {table}"]
    if rules is not None:
        lines.append(f"table inet {table} {{")
        if rules.tiers:
            lines += ["chain prerouting {", "type filter hook prerouting priority raw - 10"]
            lines += [*_nft_rules(rules), "}"]
        if rules.metadata:
            lines += ["chain metadata {", "type filter hook forward priority filter - 10"]
            lines += [*_metadata_rules(rules.metadata), "}"]
        lines.append("}")
    return "\n".join([*lines, ""])


def _nft_rules(rules: Rules) -> Iterator[str]:
    names = (f'"{name}"' for name in rules.interfaces)
    yield f"iifname {_set(names)} accept"
    transport = "meta l4proto { tcp, udp } th dport"
    for tier in rules.tiers:
        for family, everyone in _FAMILIES:
            sources = _in_family(tier.sources, everyone)
            # Older versions of nft reject a set whose ranges overlap.
            if hosts := [cidr for cidr in sources if cidr == host_block(cidr.partition("/")[0])]:
                yield f"{family} saddr {_set(hosts)} accept"
            for cidr in sorted({*sources} - {*hosts}):
                yield f"{family} saddr {cidr} accept"
            for cidr in _in_family(tier.networks, everyone):
                yield f"{family} daddr {cidr} drop"
            for cidr in _in_family(rules.bridges, everyone) if tier.container_ports else ():
                yield f"{family} daddr {cidr} {transport} {_set(tier.container_ports)} drop"
        if tier.ports:
            yield f"{transport} {_set(tier.ports)} fib daddr type != unicast drop"


def _metadata_rules(metadata: Metadata) -> Iterator[str]:
    for family, everyone in _FAMILIES:
        if granted := _in_family(metadata.granted, everyone):
            yield f"{family} saddr {_set(granted)} accept"
        if services := _in_family(metadata.services, everyone):
            yield f"{family} daddr {_set(services)} tcp dport {_set(METADATA_PORTS)} drop"


def _metadata_policies(metadata: Metadata) -> Iterator[Policy]:
    allow, block = METADATA_PRIORITIES
    for _, everyone in _FAMILIES:
        for service in _in_family(metadata.services, everyone):
            for source in _in_family(metadata.granted, everyone):
                yield Policy(allow, "allow", "fwd", source, service)
            for port in METADATA_PORTS:
                yield Policy(block, "block", "fwd", everyone, service, "tcp", port)


def policies(rules: Rules | None) -> Iterator[Policy]:
    """Yield the IPsec policies."""
    if rules is None:
        return
    if rules.metadata:
        yield from _metadata_policies(rules.metadata)
    for number, tier in enumerate(rules.tiers):
        allow, block = TIER_PRIORITIES[2 * number : 2 * number + 2]
        for _, everyone in _FAMILIES:
            ports = [(everyone, port) for port in tier.ports]
            for cidr in _in_family(rules.bridges, everyone):
                ports += [(cidr, port) for port in tier.container_ports]
            for direction in ("in", "fwd"):
                for cidr in _in_family((*rules.local_sources, *tier.sources), everyone):
                    yield Policy(allow, "allow", direction, cidr, everyone)
                for cidr in _in_family(tier.networks, everyone):
                    yield Policy(block, "block", direction, everyone, cidr)
                for cidr, port in ports:
                    for protocol in ("tcp", "udp"):
                        yield Policy(block, "block", direction, everyone, cidr, protocol, port)


def _in_family(cidrs: Iterable[str], example: str) -> list[str]:
    return [cidr for cidr in cidrs if (":" in cidr) == (":" in example)]


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(map(str, elements))} }}"
