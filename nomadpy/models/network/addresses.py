"""Parse the IP addresses that jobs register."""

import functools
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

_MAX_CACHED_LENGTH = 45
_PRIVATE = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
_EC2_METADATA = IPv6Address("fd00:ec2::254")


def destination_of(text: str) -> IPv4Address | IPv6Address | None:
    """Parse an IP address, unwrapping IPv4-mapped ones such as `::ffff:10.0.0.1`. Return None if it is invalid."""
    return _parse(text) if len(text) > _MAX_CACHED_LENGTH else _parse_cached(text)


def _parse(text: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


_parse_cached = functools.lru_cache(maxsize=2048)(_parse)


def is_within(cidr: str, text: str) -> bool:
    """Whether `text` is an IP address in a CIDR block. An empty block contains nothing."""
    address = destination_of(text) if cidr else None
    return address is not None and address in ip_network(cidr)


def is_public(text: str) -> bool:
    """Whether traffic to an IP address may cross the internet."""
    if destination_of(text) is None or is_host_local(text):
        return False
    return not any(is_within(cidr, text) for cidr in _PRIVATE)


def is_host_local(text: str) -> bool:
    """Whether an IP address refers to the local host, or to its link-local or cloud metadata services."""
    address = destination_of(text)
    if address is None:
        return False
    return (
        address.is_loopback
        or address.is_unspecified
        or address.is_link_local
        or address == _EC2_METADATA
    )
