"""Reduce client addresses to short keys. Pure."""

import functools
import ipaddress

from nomadpy.agent.ingress.backends import CACHED, digest


@functools.lru_cache(maxsize=CACHED)
def client_key(address: str) -> str:
    """Return a key that is the same on every node. An IPv6 client can use any address of its /64."""
    if ":" not in address:
        return digest(address, 12)
    try:
        parsed = ipaddress.IPv6Address(address)
    except ValueError:
        return digest(address, 12)
    return digest(str(parsed.ipv4_mapped or parsed.packed[:8].hex()), 12)
