"""Choose the addresses that an agent listens on and advertises."""

import ipaddress
import re
from collections.abc import Mapping, Sequence
from typing import Literal

from nomadpy.config.model import Config
from nomadpy.runtime.errors import ConfigError

Service = Literal["http", "rpc"]

Interfaces = Mapping[str, Sequence[str]]
"""Addresses by interface, in the system's order."""

_TEMPLATE = re.compile(r'\{\{\s*(\w+)(?:\s+["`]([^"`]*)["`])?\s*\}\}')


def listen_addresses(
    config: Config, service: Service, interfaces: Interfaces | None = None
) -> list[str]:
    """Return the listen addresses: `host:port`, `[v6]:port` or, for http, `unix://path`.

    interfaces: needed only for `{{ GetInterfaceIP "eth0" }}` templates. Raises ConfigError for an invalid address.
    """
    configured = getattr(config.addresses, service) or config.bind_addr
    port = getattr(config.ports, service)
    path = f"addresses.{service}" if getattr(config.addresses, service) else "bind_addr"
    out: list[str] = []
    for entry in _resolve(configured, path, config, interfaces or {}).split():
        if service == "http" and entry.startswith("unix://"):
            out.append(entry)
        else:
            out.append(join_host_port(_host(entry, path, config), port))
    if not out:
        raise ConfigError(f"{config.origin(path)}{path} does not contain an address")
    return out


def advertise_address(
    config: Config, service: Service, interfaces: Interfaces | None = None, *, automatic: str = ""
) -> str:
    """Return the `host:port` that other agents and users connect to.

    In order: the `advertise` block, a specific listen address, `automatic` (see interfaces.py), the first private address.
    Raises ConfigError when only loopback is left and this is not a dev agent.
    """
    known = interfaces or {}
    port = int(getattr(config.ports, service))
    path = f"advertise.{service}"
    configured = getattr(config.advertise, service)
    if configured:
        host, own_port = split_host_port(_resolve(configured, path, config, known))
        return join_host_port(_host(host, path, config), own_port or port)
    for address in listen_addresses(config, service, known):
        if address.startswith("unix://"):
            continue
        host, _ = split_host_port(address)
        if not is_any(host):
            return address
    if host := automatic or first_private_address(known):
        return join_host_port(host, port)
    if config.dev_mode:
        return join_host_port("127.0.0.1", port)
    raise ConfigError(
        f"no private address found on this host to advertise for {service}; set advertise {{ "
        f'{service} = "ADDRESS" }}'
    )


def is_loopback(host: str) -> bool:
    """Whether the address is reachable only from this host."""
    if host.lower() == "localhost":
        return True
    try:
        return ipaddress.ip_address(host.partition("%")[0]).is_loopback
    except ValueError:
        return False


def is_ip(host: str) -> bool:
    """Return whether the host is an IP address rather than a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_any(host: str) -> bool:
    """Whether this is a wildcard address."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def split_host_port(address: str) -> tuple[str, int]:
    """Return host and port of `host`, `host:port`, `[v6]:port` or a bare IPv6 address; port 0 when none is given."""
    text = address.strip()
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        return host, _port(rest[1:], address) if rest.startswith(":") else 0
    if text.count(":") == 1:
        host, _, port = text.partition(":")
        return host, _port(port, address)
    return text, 0


def join_host_port(host: str, port: int) -> str:
    """Return `host:port`, with brackets around IPv6."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _port(text: str, address: str) -> int:
    if not (text.isascii() and text.isdigit()) or not 0 < int(text) < 65536:
        raise ConfigError(f"{address!r} has an invalid port; it must be between 1 and 65535")
    return int(text)


_HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")


def _host(text: str, path: str, config: Config) -> str:
    host = text.strip("[]")
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        # A name must not look like an address that was mistyped.
        if not _HOST.fullmatch(host) or host.rpartition(".")[2].isdigit():
            raise ConfigError(
                f"{config.origin(path)}{path}: {text!r} is not an IP address or hostname"
            ) from None
    return host


def _resolve(configured: str, path: str, config: Config, interfaces: Interfaces) -> str:
    """Replace address templates."""

    def value(match: re.Match[str]) -> str:
        function, argument = match[1], match[2]
        if function == "GetPrivateIP":
            address = first_private_address(interfaces)
        elif function == "GetInterfaceIP" and argument is not None:
            address = next(iter(interfaces.get(argument, ())), "")
        else:
            raise ConfigError(
                f"{config.origin(path)}{path}: {match[0]} is not supported; use GetPrivateIP or "
                'GetInterfaceIP "NAME"'
            )
        if not address:
            raise ConfigError(
                f"{config.origin(path)}{path}: {match[0]} matched no address on this host"
            )
        return address

    return _TEMPLATE.sub(value, configured)


def first_private_address(interfaces: Interfaces) -> str:
    """Return the first private IPv4 address that is not loopback or link-local, or ""."""
    for addresses in interfaces.values():
        for text in addresses:
            try:
                address = ipaddress.ip_address(text.partition("%")[0])
            except ValueError:
                continue
            if (
                address.version == 4
                and address.is_private
                and not address.is_loopback
                and not address.is_link_local
            ):
                return text
    return ""
