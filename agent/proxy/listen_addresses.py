"""Determine the proxy's listen addresses, such as bridge gateways."""

from __future__ import annotations

import ipaddress
import os
import re
import socket
from collections.abc import Collection, Mapping

import psutil

from nomadpy.agent.network.names import RESOLV_CONF, servers
from nomadpy.agent.overlay.membership import BRIDGE
from nomadpy.agent.proxy.table import ANYWHERE, LOOPBACK, Listener, Table
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE

ADDRESSES = "proxy.addresses"
"""The option of the `client` block that replaces `local_addresses`."""
PORT = "proxy.port"
"""The client option that sets where other nodes' proxies connect."""
WEB_PORT = "proxy.web_port"
"""The client option that sets where services with hostnames are served."""
WEB_CERTIFICATE = "proxy.web_certificate"
"""The client option that sets the certificate and key for terminating TLS on that port."""
REJECT_PLAIN_HTTP = "proxy.reject_plain_http"
"""The client option that limits that port to TLS."""
DENY_LOCAL = "proxy.deny_local"
"""The client option that rejects services whose address is a loopback or link-local one."""
HTTP_PORT = "ingress.http_port"
"""The client option that sets where ingress routes receive plain HTTP."""
UNATTRIBUTED = "services.unattributed_namespaces"
"""The option with the namespaces that callers outside an allocation's own network may look up, when lookups are restricted."""
_PORTS = {PORT: 4649, WEB_PORT: 443, HTTP_PORT: 80}
_DOCKER = re.compile(r"docker0|br-[0-9a-f]{12}")
"""The names of Docker's bridges. Other bridges may be reachable from outside the host."""


def addresses_of(options: Mapping[str, str]) -> tuple[str, ...]:
    """Parse the operator's comma-separated listen addresses; empty if unset. Raises ValueError."""
    parts = [part.strip() for part in options.get(ADDRESSES, "").split(",")]
    return tuple(str(ipaddress.ip_address(part)) for part in parts if part)


def settings_of(options: Mapping[str, str], kept: tuple[int, ...]) -> Table:
    """Parse the other proxy options into a table without services. kept: the agent's ports. Raises ValueError."""
    certificate = options.get(WEB_CERTIFICATE, "")
    if certificate and not os.path.isabs(certificate):
        raise ValueError(f'"{WEB_CERTIFICATE}" must be an absolute path, not {certificate!r}')
    namespaces = [part.strip() for part in options.get(UNATTRIBUTED, "default").split(",")]
    for name in namespaces:
        if not re.fullmatch(r"\*|[A-Za-z0-9-]*", name):
            raise ValueError(
                f'"{UNATTRIBUTED}" contains {name!r}: list namespace names, or use "*"'
            )
    return Table(
        unattributed=tuple(name for name in namespaces if name),
        # That port uses mutual TLS.
        peers=Listener("tcp", ANYWHERE[0], port_of(options)),
        kept=(*kept, port_of(options)),
        web_port=port_of(options, WEB_PORT),
        web_certificate=certificate,
        reject_plain_http=is_on(options, REJECT_PLAIN_HTTP),
    )


def is_on(options: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    """Return the value of a Boolean option. Raises ValueError."""
    text = options.get(name, str(default).lower())
    if text not in ("true", "false"):
        raise ValueError(f'"{name}" must be "true" or "false", not {text!r}')
    return text == "true"


def port_of(options: Mapping[str, str], name: str = PORT) -> int:
    """The port that an option names, or its default. Raises ValueError."""
    text = options.get(name, "").strip() or str(_PORTS[name])
    if not text.isascii() or not text.isdigit() or not 0 < int(text) < 65536:
        raise ValueError(f'"{name}" must be a port between 1 and 65535, not {text!r}')
    return int(text)


def peer_attribute(options: Mapping[str, str], address: str) -> dict[str, str]:
    """Return the node attribute that advertises the proxy's peer address; {} until the address is known."""
    host = f"[{address}]" if ":" in address else address
    return {PEER_ATTRIBUTE: f"{host}:{port_of(options)}"} if address else {}


def local_addresses(bridge: str) -> tuple[str, ...]:
    """Return loopback and this host's addresses on task bridges. bridge: the name of the agent's own bridge."""
    addresses = dict.fromkeys(LOOPBACK)
    for name, entries in sorted(psutil.net_if_addrs().items()):
        if name in (bridge, BRIDGE) or _DOCKER.fullmatch(name):
            for entry in entries:
                if entry.family in (socket.AF_INET, socket.AF_INET6) and "%" not in entry.address:
                    addresses[entry.address] = None
    return tuple(addresses)


def dns_port_addresses(reserved: Collection[str]) -> tuple[str, ...]:
    """Return where a service may listen on port 53. reserved: the addresses of cluster DNS.

    A wildcard listener would conflict with cluster DNS and systemd-resolved. A job must not stand in for the host's
    own resolver on loopback either.
    """
    try:
        with open(RESOLV_CONF, encoding="utf-8", errors="replace") as file:
            resolvers = servers(file.read())
    except OSError:
        resolvers = []
    uses_loopback = not resolvers or not {*LOOPBACK, *ANYWHERE}.isdisjoint(resolvers)
    excluded = {*reserved, *(LOOPBACK if uses_loopback else ())}
    return tuple(
        entry.address
        for name, entries in sorted(psutil.net_if_addrs().items())
        if name != BRIDGE and not _DOCKER.fullmatch(name)
        for entry in entries
        if entry.family in (socket.AF_INET, socket.AF_INET6)
        and "%" not in entry.address
        and entry.address not in excluded
    )


def docker_bridges() -> tuple[str, ...]:
    """Return the names of Docker's bridges."""
    return tuple(sorted(name for _, name in socket.if_nameindex() if _DOCKER.fullmatch(name)))


def docker_gateways() -> list[str]:
    """This host's IPv4 addresses on Docker's default bridge."""
    entries = psutil.net_if_addrs().get("docker0", ())
    return [entry.address for entry in entries if entry.family == socket.AF_INET]
