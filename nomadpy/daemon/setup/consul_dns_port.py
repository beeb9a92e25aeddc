"""Answer `.consul` names on Consul's DNS port, 8600, where the built-in API is on. Imported only then.

Like the API, the port is open to the node and its containers, and to other hosts only on `consul.bind_addresses`. Nothing is
fetched from the servers until the first query arrives.
"""

import asyncio
import contextlib
import errno
import socket
import sys
from collections.abc import Callable, Sequence

from nomadpy.agent.dns.consul_feed import ConsulFeed
from nomadpy.agent.dns.serving import Datagrams, NameServer
from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.table import Table
from nomadpy.api.consul.node_listener import LOOPBACK, REFRESH_S, local_interfaces
from nomadpy.config.addresses import is_any, join_host_port
from nomadpy.config.integrations.consul import consul_of, is_builtin_required
from nomadpy.config.model import Config
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.runtime.network.interface_filter import accept_only_from
from nomadpy.runtime.network.interface_scan import InterfaceScan

log = logs.get(__name__)

_PAUSE_S = 0.1


class ConsulDnsPort:
    """The sockets, a UDP and a TCP one for each address."""

    def __init__(
        self,
        config: Config,
        feed: ConsulFeed,
        unattributed: tuple[str, ...],
        node_address: Callable[[], str],
    ) -> None:
        """unattributed: see Table."""
        self._block = consul_of(config)
        self._is_required = is_builtin_required(config)
        self._interfaces = InterfaceScan(
            lambda: local_interfaces(config.client.bridge_network_name)
        )
        self._feed = feed
        self._unattributed = unattributed
        self._node_address = node_address
        self._fixed: list[str] = []
        self._sockets: dict[str, list[socket.socket]] = {}
        self._readers: dict[socket.socket, Datagrams] = {}
        self._server: NameServer | None = None
        self._failed: set[str] = set()

    def start(self) -> None:
        """Open the ports. Raises ConfigError, except on a dev agent that did not ask for them."""
        public = self._block.bind_addresses
        hosts = public if self._is_covered(LOOPBACK) else [LOOPBACK, *public]
        for host in hosts:
            try:
                self._open(host)
            except OSError as cause:
                self.stop()
                reason = f"{join_host_port(host, self._block.dns_port)}: {cause.strerror or cause}"
                if self._is_required:
                    raise ConfigError(
                        f"cannot serve Consul's DNS on {reason}; change consul.dns_port"
                    ) from cause
                log.info("not serving consul dns", reason=reason)
                return
        self._fixed = hosts

    async def run(self) -> None:
        """Answer queries until canceled."""
        if not self._fixed:
            return
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_addresses(), name="consul-dns-addresses")
            server = NameServer(tasks, consul_only=True)
            while True:
                upcoming = self._feed.changes.upcoming
                if self._feed.known is not None:
                    api = (self._node_address(), self._block.http_port)
                    table = Table(consul=self._feed.known, unattributed=self._unattributed)
                    server.follow(table, DnsSettings(forward=None, consul=True, consul_api=api))
                    self._serve_with(server)
                await upcoming.wait()

    def stop(self) -> None:
        """Close the ports; may be called twice."""
        for host in list(self._sockets):
            self._close(host)

    def _serve_with(self, server: NameServer) -> None:
        if self._server is None:
            self._server = server
            for pair in self._sockets.values():
                for sock in pair:
                    self._watch(sock)

    def _watch(self, sock: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        if sock.fileno() < 0:
            return
        if self._server is None:
            loop.add_reader(sock, self._wake, sock)
        elif sock.type == socket.SOCK_DGRAM:
            self._readers[sock] = self._server.datagrams(sock)
        else:
            loop.add_reader(sock, self._accept, sock, self._server)

    def _wake(self, sock: socket.socket) -> None:
        """Leave the first query in the socket until the names have arrived."""
        asyncio.get_running_loop().remove_reader(sock)
        self._feed.wanted.set()

    def _accept(self, sock: socket.socket, server: NameServer) -> None:
        try:
            server.accept(sock.accept()[0])
        except BlockingIOError:
            return
        except OSError:
            # Without a free file descriptor, the socket would stay readable.
            loop = asyncio.get_running_loop()
            loop.remove_reader(sock)
            loop.call_later(_PAUSE_S, self._watch, sock)

    async def _follow_addresses(self) -> None:
        while sys.platform == "linux":
            gateways, indexes = await self._interfaces.current()
            known = dict.fromkeys(filter(None, (self._node_address(), *gateways)))
            desired = [ip for ip in known if ip not in self._fixed and not self._is_covered(ip)]
            for host in [ip for ip in self._sockets if ip not in (*self._fixed, *desired)]:
                self._close(host)
            for host in desired:
                try:
                    self._open(host, indexes)
                except OSError as cause:
                    if host not in self._failed and cause.errno != errno.EADDRNOTAVAIL:
                        log.warning("cannot serve consul dns", address=host, error=str(cause))
                    self._failed.add(host)
            await next_tick(REFRESH_S if self._node_address() else _PAUSE_S)

    def _open(self, host: str, only_from: Sequence[int] = ()) -> None:
        """only_from: the indexes of the interfaces to accept packets from, or empty for all. Raises OSError."""
        if host in self._sockets:
            for sock in self._sockets[host] if only_from else ():
                accept_only_from(sock, only_from)
            return
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with contextlib.ExitStack() as on_error:
            udp = on_error.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            tcp = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM))
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            for sock in (udp, tcp):
                sock.setblocking(False)
                if family == socket.AF_INET6:
                    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                if only_from:
                    accept_only_from(sock, only_from)
                sock.bind((host, self._block.dns_port))
            tcp.listen()
            on_error.pop_all()
        self._sockets[host] = [udp, tcp]
        self._watch(udp)
        self._watch(tcp)

    def _close(self, host: str) -> None:
        for sock in self._sockets.pop(host):
            self._readers.pop(sock, None)
            asyncio.get_running_loop().remove_reader(sock)
            sock.close()

    def _is_covered(self, host: str) -> bool:
        return any(
            public == host or (is_any(public) and (":" in public) == (":" in host))
            for public in self._block.bind_addresses
        )
