"""DNS settings, including the addresses to listen on."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Mapping

import msgspec

Address = tuple[str, int]

ENABLED = "dns.enabled"
"""The client option that disables DNS."""
ADDRESSES = "dns.addresses"
"""The client option that lists additional listen addresses, each with an optional port."""
FORWARD = "dns.forward"
"""The client option that lists upstream DNS servers to use instead of the host's, or `none`."""
PORT = 53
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
    enabled = options.get(ENABLED, "").strip().lower() or "true"
    if enabled not in ("true", "false"):
        raise ValueError(f'"{ENABLED}" is {enabled!r}: write "true" or "false"')
    listen = _addresses(options, ADDRESSES)
    for address, port in listen:
        if ipaddress.ip_address(address).is_unspecified:
            raise ValueError(
                f'"{ADDRESSES}" contains {address}: list specific node addresses instead'
            )
        if port in kept:
            raise ValueError(
                f'"{ADDRESSES}" contains port {port}, which the agent already uses: choose another port'
            )
    disabled = options.get(FORWARD, "").strip().lower() == "none"
    forward = None if disabled else _addresses(options, FORWARD)
    return DnsSettings(listen=listen, forward=forward) if enabled == "true" else None


def with_gateways(settings: DnsSettings, addresses: Collection[str]) -> DnsSettings:
    """Add listeners on the node addresses that are reachable from allocation networks."""
    gateways = [
        (address, PORT) for address in addresses if not ipaddress.ip_address(address).is_loopback
    ]
    listen = tuple(dict.fromkeys((*gateways, *settings.listen)))
    return msgspec.structs.replace(settings, listen=listen)


def _addresses(options: Mapping[str, str], name: str) -> tuple[Address, ...]:
    parts = [part.strip() for part in options.get(name, "").split(",")]
    return tuple(_address(part, name) for part in parts if part)


def _address(text: str, name: str) -> Address:
    """ADDRESS, ADDRESS:PORT or [ADDRESS]:PORT."""
    host, port = text, str(PORT)
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") or port
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    try:
        address = str(ipaddress.ip_address(host))
    except ValueError as error:
        raise ValueError(f'"{name}" contains {text!r}: expected ADDRESS or ADDRESS:PORT') from error
    if not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f'"{name}" contains {text!r}: the port must be between 1 and 65535')
    return address, int(port)
