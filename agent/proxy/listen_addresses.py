"""Determine the proxy's listen addresses, such as bridge gateways."""

import re
import socket
from collections.abc import Collection, Mapping

import psutil

from nomadpy.agent.alloc_dir.name_files import RESOLV_CONF, servers
from nomadpy.agent.overlay.membership import BRIDGE
from nomadpy.agent.proxy.table import ANYWHERE, LOOPBACK, Listener, Table
from nomadpy.config import client_options
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE

ADDRESSES = "proxy.addresses"
PORT = "proxy.port"
WEB_PORT = "proxy.web_port"
WEB_CERTIFICATE = "proxy.web_certificate"
REJECT_PLAIN_HTTP = "proxy.reject_plain_http"
DENY_LOCAL = "proxy.deny_local"
HTTP_PORT = "ingress.http_port"
UNATTRIBUTED = "services.unattributed_namespaces"
_DOCKER = re.compile(r"docker0|br-[0-9a-f]{12}")
"""The names of Docker's bridges. Other bridges may be reachable from outside the host."""


def addresses_of(options: Mapping[str, str]) -> tuple[str, ...]:
    """Parse the operator's comma-separated listen addresses; empty if unset. Raises ValueError."""
    return client_options.PROXY_ADDRESSES.read(options)


def settings_of(options: Mapping[str, str], kept: tuple[int, ...]) -> Table:
    """Parse the other proxy options into a table without services. kept: the agent's ports. Raises ValueError."""
    return Table(
        unattributed=client_options.UNATTRIBUTED.read(options),
        # That port uses mutual TLS.
        peers=Listener("tcp", ANYWHERE[0], port_of(options)),
        kept=(*kept, port_of(options)),
        web_port=port_of(options, WEB_PORT),
        web_certificate=client_options.WEB_CERTIFICATE.read(options),
        reject_plain_http=client_options.REJECT_PLAIN_HTTP.read(options),
    )


def is_on(options: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    """Return the value of a Boolean option. Raises ValueError."""
    return client_options.switch(options.get(name, str(default)))


def port_of(options: Mapping[str, str], name: str = PORT) -> int:
    """The port that an option names, or its default. Raises ValueError."""
    return int(client_options.OPTIONS[name].read(options))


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
