"""Connect's transparent proxy: `NAME.virtual.consul` resolves to an address that the node's proxy intercepts, on any port."""

import ipaddress
import socket
import zlib
from collections.abc import Iterable

from nomadpy.models.nodes.proxy import ProxiedService

NETWORK = "240.0.0.0/5"
"""Within the reserved range that Consul uses for virtual addresses."""
PORT = 62_998
"""Where those connections are redirected to, on the loopback address of the allocation's own network."""

_FIRST = int(ipaddress.ip_network(NETWORK).network_address)
_SIZE = ipaddress.ip_network(NETWORK).num_addresses
_SO_ORIGINAL_DST = 80


def virtual_addresses(services: Iterable[ProxiedService], namespace: str) -> dict[str, str]:
    """Return an address for each of a namespace's mesh services, by name. It depends on the name alone unless two collide."""
    addresses: dict[str, str] = {}
    used: set[int] = set()
    for name in sorted(
        service.name for service in services if service.meshed and service.namespace == namespace
    ):
        number = zlib.crc32(name.encode()) % _SIZE
        while number in used:
            number = (number + 1) % _SIZE
        used.add(number)
        addresses[name] = str(ipaddress.IPv4Address(_FIRST + number))
    return addresses


def preferred_address(name: str) -> str:
    """Return the address that a service has unless it collides with another."""
    return str(ipaddress.IPv4Address(_FIRST + zlib.crc32(name.encode()) % _SIZE))


def original_address(client: socket.socket) -> str:
    """Return the address that a redirected connection was meant for, or "" if the kernel does not know."""
    try:
        return socket.inet_ntoa(client.getsockopt(socket.SOL_IP, _SO_ORIGINAL_DST, 16)[4:8])
    except OSError:
        return ""
