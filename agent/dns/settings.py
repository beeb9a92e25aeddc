"""DNS settings, including the addresses to listen on."""

import ipaddress
from collections.abc import Collection, Mapping

import msgspec

Address = tuple[str, int]

ADDRESSES = "dns.addresses"
FORWARD = "dns.forward"
PORT = 53
DOCKER_RESOLVER = "127.0.0.11"
INSIDE: Address = ("127.0.0.1", 62_999)
"""Where an allocation's queries are redirected to within its own network. That listener identifies the allocation."""


class DnsSettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """listen: addresses to serve on. forward: upstream servers; empty uses the host's, and None refuses other names.

    consul: answer the `consul` domain instead of forwarding it. consul_api: where this node serves Consul's HTTP API.
    """

    listen: tuple[Address, ...] = ()
    forward: tuple[Address, ...] | None = ()
    consul: bool = False
    consul_api: Address | None = None


def dns_settings(options: Mapping[str, str], kept: Collection[int]) -> DnsSettings | None:
    """Parse the DNS options; None if DNS is disabled. kept: the agent's ports. Raises ValueError."""
    # The proxy process imports this module, but reads no options.
    from nomadpy.config import client_options

    listen = client_options.DNS_ADDRESSES.read(options)
    for address, port in listen:
        if ipaddress.ip_address(address).is_unspecified:
            raise ValueError(
                f'"{ADDRESSES}" contains {address}: list specific node addresses instead'
            )
        if port in kept:
            raise ValueError(
                f'"{ADDRESSES}" contains port {port}, which the agent already uses: choose another port'
            )
    settings = DnsSettings(listen=listen, forward=client_options.DNS_FORWARD.read(options))
    return settings if client_options.DNS_ENABLED.read(options) else None


def with_gateways(settings: DnsSettings, addresses: Collection[str]) -> DnsSettings:
    """Add listeners on the node addresses that are reachable from allocation networks."""
    gateways = [
        (address, PORT) for address in addresses if not ipaddress.ip_address(address).is_loopback
    ]
    listen = tuple(dict.fromkeys((*gateways, *settings.listen)))
    return msgspec.structs.replace(settings, listen=listen)
