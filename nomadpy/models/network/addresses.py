"""Parse the IP addresses that jobs register."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address


def destination_of(text: str) -> IPv4Address | IPv6Address | None:
    """Return where a connection to an IP address goes: `::ffff:10.0.0.1` leads to 10.0.0.1. None for any other text."""
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
