"""Choose the network interface that an agent advertises when its configuration names no address.

The choice is made once and recorded in the data directory, because other servers know a server by its address: a VPN that
takes over the default route, or an upgrade, must not move it.
"""

import contextlib
import errno
import ipaddress
import re
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil

from nomadpy.config.addresses import (
    Interfaces,
    Service,
    advertise_address,
    first_private_address,
    is_ip,
    is_loopback,
    join_host_port,
    listen_addresses,
    split_host_port,
)
from nomadpy.config.model import Config
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

RECORD_FILE = "advertised-interface"
MAX_CERTIFICATE_ADDRESSES = 32
FLOATING_LABEL = "nomadpy-vip"
"""The label of the ingress's floating IP, which is never the host's own address."""
SERVICES: tuple[Service, ...] = ("http", "rpc")

_ANY_IPV4 = "0.0.0.0"  # noqa: S104 - compared, not bound
_ROUTE_UP = 0x1
_HOST_LOCAL = re.compile(
    r"docker.*|br-[0-9a-f]{12}|veth.*|(vir|lxc|lxd|incus)br\d+|cni.*|podman\d+|flannel.*|cali.*|kube-.*|nomad"
)
"""Bridges and links that container and VM tools create. Other hosts cannot reach their addresses."""


class HostNetwork(NamedTuple):
    """This host's interfaces, the preferred one first. `preferred` is "" on a host that has only loopback."""

    config: Config
    interfaces: Interfaces
    preferred: str
    default_route: str

    def listen(self, service: Service) -> list[str]:
        """Return the addresses to listen on. Raises ConfigError.

        If the agent advertises an IPv6 address, 0.0.0.0 includes IPv6, as it does in Nomad.
        """
        addresses = listen_addresses(self.config, service, self.interfaces)
        port = getattr(self.config.ports, service)
        any_ipv4, any_ipv6 = join_host_port(_ANY_IPV4, port), join_host_port("::", port)
        if any_ipv4 not in addresses or any_ipv6 in addresses or not self._advertises_ipv6(service):
            return addresses
        # RPC has one socket, which accepts both address families.
        return [any_ipv6] if service == "rpc" else [*addresses, any_ipv6]

    def _advertises_ipv6(self, service: Service) -> bool:
        try:
            return ":" in split_host_port(self.advertise(service))[0]
        except ConfigError:  # Whoever needs the advertised address reports this.
            return False

    def advertise(self, service: Service) -> str:
        """Return the `host:port` that other agents and users connect to. Raises ConfigError."""
        automatic = usable_address(self.interfaces.get(self.preferred, ()))
        return advertise_address(self.config, service, self.interfaces, automatic=automatic)

    def interface_of(self, address: str) -> str:
        """Return the interface that has the host of `address`, or ""."""
        host = split_host_port(address)[0]
        return next((name for name, ips in self.interfaces.items() if host in ips), "")

    def certificate_names(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the DNS names and the IP addresses that this agent's certificate should cover. Raises ConfigError."""
        hosts = [split_host_port(self.advertise(service))[0] for service in SERVICES]
        if not is_loopback(hosts[0]):
            hosts += [
                ip
                for assigned in self.interfaces.values()
                for ip in assigned
                if not is_loopback(ip)
            ]
        hosts = list(dict.fromkeys(host.partition("%")[0] for host in hosts))
        ips = [host for host in hosts if is_ip(host) and host != "127.0.0.1"]
        names = dict.fromkeys([*(host for host in hosts if not is_ip(host)), self.config.name])
        return tuple(filter(_is_dns_name, names)), tuple(ips[:MAX_CERTIFICATE_ADDRESSES])

    def record(self) -> None:
        """Keep the preferred interface for later starts, unless one is recorded. Raises OSError."""
        path = Path(self.config.data_dir, RECORD_FILE)
        if not exists(path) or not path.stat().st_size:
            replace_file(path, f"{self.preferred}\n".encode(), 0o644)


def host_network(config: Config) -> HostNetwork:
    """Inspect this host. Call it before anything is created in the data directory."""
    interfaces = network_interfaces()
    default_route = default_interface() or default_interface_ipv6()
    preferred = choose_interface(
        interfaces,
        default_route=default_route,
        previous=_previous_interface(config, interfaces),
        task_bridge=config.client.bridge_network_name,
    )
    ordered = {name: interfaces[name] for name in (preferred, *interfaces) if name}
    return HostNetwork(config, ordered, preferred, default_route)


def choose_interface(
    interfaces: Interfaces, *, default_route: str, previous: str = "", task_bridge: str = ""
) -> str:
    """Return the best interface that has a usable address, or "".

    In order: the previous choice, the default route, private addresses, public addresses, and host-local bridges.
    """

    def rank(name: str) -> tuple[bool, ...]:
        host_local = name == task_bridge or is_host_local(name)
        private = bool(first_private_address({name: interfaces[name]}))
        return name != previous, name != default_route, host_local, not private

    usable = [name for name, addresses in interfaces.items() if usable_address(addresses)]
    return min(usable, key=rank, default="")


def is_host_local(interface: str) -> bool:
    """Return whether the name is that of a container or VM bridge."""
    return _HOST_LOCAL.fullmatch(interface) is not None


def network_interfaces() -> Interfaces:
    """Return this host's addresses by interface, in the kernel's order, IPv4 first."""
    families = (socket.AF_INET, socket.AF_INET6)
    return {
        name: [
            entry.address for family in families for entry in addresses if entry.family == family
        ]
        for name, addresses in psutil.net_if_addrs().items()
        if name != FLOATING_LABEL
    }


def require_ipv6_for(addresses: Sequence[str]) -> None:
    """Raise ConfigError if a listen address cannot work because IPv6 is disabled."""
    for address in addresses:
        if not address.startswith("["):
            continue
        try:
            with socket.socket(socket.AF_INET6) as sock:
                sock.bind((split_host_port(address)[0], 0))
        except OSError as error:
            has_ipv6 = any(":" in ip for ips in network_interfaces().values() for ip in ips)
            if error.errno == errno.EAFNOSUPPORT or not has_ipv6:
                raise ConfigError(
                    f"cannot listen on {address}: IPv6 is disabled on this host. "
                    "Use an IPv4 address in bind_addr and the addresses block, or enable IPv6"
                ) from error


def host_ip_addresses() -> list[str]:
    """Return every IP address of this host that is not link-local."""
    ips = (ip for addresses in network_interfaces().values() for ip in addresses)
    return sorted({ip for ip in ips if not ipaddress.ip_address(ip).is_link_local})


def default_interface(path: str = "/proc/net/route") -> str:
    """Return the interface of the IPv4 default route with the lowest metric, or ""."""
    defaults = [
        (int(metric), name)
        for name, destination, _, flags, _, _, metric, mask, *_ in _routes(path, 8)[1:]
        # A route that rejects or drops packets has "*" for its interface.
        if destination == mask == "00000000" and int(flags, 16) & _ROUTE_UP and name != "*"
    ]
    return min(defaults)[1] if defaults else ""


def default_interface_ipv6(path: str = "/proc/net/ipv6_route") -> str:
    """Return the interface of the IPv6 default route with the lowest metric, or ""."""
    defaults = [
        (int(metric, 16), name)
        for _, prefix, _, _, _, metric, _, _, flags, name, *_ in _routes(path, 10)
        if prefix == "00" and int(flags, 16) & _ROUTE_UP and name != "lo"
    ]
    return min(defaults)[1] if defaults else ""


def _routes(path: str, columns: int) -> list[list[str]]:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return [fields for line in file if len(fields := line.split()) >= columns]
    except OSError:
        return []


def _is_dns_name(name: str) -> bool:
    return name.isascii() and name != "localhost" and bool(name.replace("-", "").replace(".", ""))


def usable_address(addresses: Sequence[str]) -> str:
    """Return the first address that another host could connect to, preferring private IPv4."""
    for text in (first_private_address({"": addresses}), *addresses):
        with contextlib.suppress(ValueError):
            address = ipaddress.ip_address(text.partition("%")[0])
            if not address.is_loopback and not address.is_link_local:
                return text
    return ""


def _previous_interface(config: Config, interfaces: Interfaces) -> str:
    try:
        recorded = Path(config.data_dir, RECORD_FILE).read_text("utf-8", "replace").strip()
    except FileNotFoundError:
        pass
    except OSError:  # An unprivileged command cannot read the data directory.
        return ""
    else:
        # A bridge is recorded only on a host that had nothing better. Such a client should move on.
        return "" if is_host_local(recorded) and not config.server.enabled else recorded
    if exists(Path(config.server.data_dir, "raft")) or exists(config.client.state_dir):
        # Releases without the record advertise the first private address.
        return next((n for n in interfaces if first_private_address({n: interfaces[n]})), "")
    return ""
