"""Serve the Consul API to this node and its containers, and to other hosts only on the operator's addresses.

Jobs look for Consul at 127.0.0.1, at the node's address and at Docker's gateway. The last two are filtered by interface, so
other hosts cannot connect to them.
"""

import asyncio
import contextlib
import errno
import re
import socket
from collections.abc import Callable, Iterable, Sequence

from nomadpy.api.consul.app import create_consul_app
from nomadpy.api.consul.context import ConsulApi
from nomadpy.api.listener.server import ApiServer
from nomadpy.config.addresses import is_any, is_loopback, join_host_port
from nomadpy.config.interfaces import network_interfaces
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.runtime.network.interface_filter import accept_only_from
from nomadpy.runtime.network.interface_scan import InterfaceScan

log = logs.get(__name__)

LOOPBACK = "127.0.0.1"
REFRESH_S = 5.0
"""How often to look for new bridges and addresses."""

_CONTAINER_BRIDGE = re.compile(r"docker\d+|br-[0-9a-f]{12}|(cni-)?podman\d+")


class NodeListener:
    """The node's own sockets. Callers on them are anonymous unless they send a token."""

    def __init__(
        self,
        api: ConsulApi,
        *,
        public: Sequence[str],
        node_addresses: Callable[[], Iterable[str]],
        task_bridge: str,
    ) -> None:
        """`public` are the addresses that other hosts may connect to. `task_bridge` names the bridge of bridge mode."""
        self._server = ApiServer(create_consul_app(api))
        self._port = api.settings.http_port
        self._public = public
        self._node_addresses = node_addresses
        self._interfaces = InterfaceScan(lambda: local_interfaces(task_bridge))
        self._fixed: list[asyncio.Server] = []
        self._filtered: dict[str, tuple[socket.socket, asyncio.Server]] = {}
        self._failed: set[str] = set()

    async def start(self) -> None:
        """Open the ports. Raises ConfigError, and then none is open."""
        await self._server.start()
        hosts = [
            host
            for host in dict.fromkeys((LOOPBACK, *self._public))
            if is_any(host) or not self._has_wildcard_for(host)
        ]
        for host in hosts:
            try:
                self._fixed.append(await self._server.serve_socket(self._bind(host)))
            except OSError as cause:
                await self.stop()
                raise ConfigError(
                    f"cannot serve the Consul API on {join_host_port(host, self._port)}: {cause.strerror or cause}; "
                    "change consul.http_port or consul.bind_addresses, or set consul.external to use a running Consul"
                ) from cause
        await self._refresh()
        addresses = (join_host_port(host, self._port) for host in (*hosts, *self._filtered))
        log.info("consul api listening", addresses=", ".join(addresses))
        if exposed := [host for host in self._public if not is_loopback(host)]:
            log.warning(
                "other hosts can reach the consul api without TLS (consul.bind_addresses)",
                addresses=", ".join(exposed),
            )

    async def run(self) -> None:
        """Follow the host's bridges and addresses until canceled."""
        while True:
            await self._refresh()
            await next_tick(REFRESH_S)

    async def stop(self) -> None:
        """Close the ports and their connections; may be called twice."""
        for server in (*self._fixed, *(server for _, server in self._filtered.values())):
            server.close()
        self._fixed.clear()
        self._filtered.clear()
        await self._server.stop()

    async def _refresh(self) -> None:
        gateways, indexes = await self._interfaces.current()
        desired = [
            host
            for host in dict.fromkeys((*self._node_addresses(), *gateways))
            if host not in (LOOPBACK, *self._public) and not self._has_wildcard_for(host)
        ]
        for host in [host for host in self._filtered if host not in desired]:
            self._filtered.pop(host)[1].close()
        for host in desired:
            try:
                if host in self._filtered:
                    accept_only_from(self._filtered[host][0], indexes)
                else:
                    listening = self._bind(host, indexes)
                    self._filtered[host] = listening, await self._server.serve_socket(listening)
            except OSError as cause:
                # An advertised address can belong to a NAT gateway instead of this host.
                if host not in self._failed and cause.errno != errno.EADDRNOTAVAIL:
                    log.warning("cannot serve the consul api", address=host, error=str(cause))
                self._failed.add(host)

    def _has_wildcard_for(self, host: str) -> bool:
        return any(is_any(public) and (":" in public) == (":" in host) for public in self._public)

    def _bind(self, host: str, only_from: Sequence[int] = ()) -> socket.socket:
        listening = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        try:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if ":" in host:
                listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if only_from:
                accept_only_from(listening, only_from)
            listening.bind((host, self._port))
            listening.listen()
        except OSError:
            listening.close()
            raise
        return listening


def local_interfaces(task_bridge: str) -> tuple[list[str], list[int]]:
    """Return the IPv4 addresses of the container bridges, and the indexes of those bridges and loopback."""
    gateways, indexes = [], [socket.if_nametoindex("lo")]
    for name, addresses in network_interfaces().items():
        if name == task_bridge or _CONTAINER_BRIDGE.fullmatch(name):
            with contextlib.suppress(OSError):  # it was just removed
                indexes.append(socket.if_nametoindex(name))
                gateways += [address for address in addresses if ":" not in address]
    return gateways, indexes
