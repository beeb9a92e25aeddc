"""Fingerprint the network interface that tasks use, its addresses and speed, and the configured host networks."""

import ipaddress
import socket
from typing import TYPE_CHECKING

import psutil

from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part
from nomadpy.config.interfaces import FLOATING_LABEL, default_interface, default_interface_ipv6
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.network.overlay import (
    FORWARDED_ATTRIBUTE,
    IPV6_ONLY_ATTRIBUTE,
    NAT_ATTRIBUTE,
    PUBLIC_ATTRIBUTE,
)
from nomadpy.models.nodes.node import NodeNetworkAddress, NodeNetworkResource

if TYPE_CHECKING:
    from psutil._ntuples import snicaddr


DEFAULT_SPEED_MBITS = 1000
DEFAULT_ALIAS = "default"
_FAMILIES = {socket.AF_INET: "ipv4", socket.AF_INET6: "ipv6"}
_Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def fingerprint(config: FingerprintConfig) -> Part:
    """Fingerprint the selected interface, falling back to loopback."""
    addresses = {
        name: entries for name, entries in psutil.net_if_addrs().items() if name != FLOATING_LABEL
    }
    device = config.network_interface or _device(config.cluster_address, addresses)
    if device not in addresses:
        raise OSError(f"network interface {device!r} does not exist")
    speed = config.network_speed or _speed(device)
    device_addresses = _usable(addresses[device], config.cluster_address)
    networks = [
        NetworkResource(
            mode="host",
            device=device,
            cidr=f"{address}/{address.max_prefixlen}",
            ip=str(address),
            mbits=speed,
        )
        for address in device_addresses
    ]
    node_networks = []
    for name, entries in addresses.items():
        aliased = _aliased(config, name, device, _usable(entries, config.cluster_address))
        if aliased:
            node_networks.append(
                NodeNetworkResource(
                    mode="host",
                    device=name,
                    mac_address=_mac(entries),
                    speed=config.network_speed or _speed(name),
                    addresses=aliased,
                )
            )
    attributes = {}
    if device_addresses:
        attributes["unique.network.ip-address"] = str(device_addresses[0])
        if config.nat_address or config.behind_nat:
            attributes[NAT_ATTRIBUTE] = config.nat_address or str(device_addresses[0])
    if default_interface_ipv6() and not default_interface():
        attributes[IPV6_ONLY_ATTRIBUTE] = "true"
    if config.public_address:
        attributes[PUBLIC_ATTRIBUTE] = config.public_address
        if all(
            entry.address != config.public_address for row in addresses.values() for entry in row
        ):
            attributes[FORWARDED_ATTRIBUTE] = "true"
    return Part(attributes=attributes, networks=networks, node_networks=node_networks)


def _device(cluster_address: str, addresses: dict[str, list[snicaddr]]) -> str:
    if not cluster_address:
        return default_interface() or default_interface_ipv6() or "lo"
    for name, entries in addresses.items():
        if any(entry.address == cluster_address for entry in entries):
            return name
    # While a private link is down, tasks must not move to a public one.
    raise OSError(f"no network interface has the advertised address {cluster_address}")


def _usable(entries: list[snicaddr], preferred: str) -> list[_Address]:
    """Return the reachable addresses, `preferred` and then IPv4 first. Link-local addresses need a zone, so they are omitted."""
    addresses: list[_Address] = []
    for entry in entries:
        if entry.family in _FAMILIES:
            address = ipaddress.ip_address(entry.address.partition("%")[0])
            if not address.is_link_local:
                addresses.append(address)
    return sorted(addresses, key=lambda address: (str(address) != preferred, address.version))


def _aliased(
    config: FingerprintConfig, name: str, default_device: str, addresses: list[_Address]
) -> list[NodeNetworkAddress]:
    result = []
    for address in addresses:
        aliases = [(DEFAULT_ALIAS, config.reserved_ports)] if name == default_device else []
        for alias, network in config.host_networks.items():
            if network.interface and network.interface != name:
                continue
            if network.cidr and address not in ipaddress.ip_network(network.cidr, strict=False):
                continue
            if network.interface or network.cidr:
                aliases.append((alias, network.reserved_ports))
        result += [
            NodeNetworkAddress(
                family=f"ipv{address.version}",
                alias=alias,
                address=str(address),
                reserved_ports=ports if alias != DEFAULT_ALIAS else "",
            )
            for alias, ports in aliases
        ]
    return result


def _mac(entries: list[snicaddr]) -> str:
    mac = next((e.address for e in entries if e.family == psutil.AF_LINK), "")
    return "" if mac == "00:00:00:00:00:00" else mac


def _speed(device: str) -> int:
    """Return the link speed in Mbit/s. Most virtual interfaces do not report one."""
    try:
        with open(f"/sys/class/net/{device}/speed", encoding="ascii") as file:
            speed = int(file.read())
    except OSError, ValueError:
        return DEFAULT_SPEED_MBITS
    return speed if speed > 0 else DEFAULT_SPEED_MBITS
