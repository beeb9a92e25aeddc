"""The HTTP server: sockets, TLS, connection limits and slow clients."""

import asyncio
import contextlib
import logging
import os
import socket
from pathlib import Path

from aiohttp import web
from aiohttp.http import HttpProcessingError

from nomadpy.api.context import Api
from nomadpy.api.dispatch import ENTRY_KEY
from nomadpy.api.listener.connection import Connection, Connections
from nomadpy.rpc.tls_network import BACKLOG
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.event_loop.fair_selector import TrafficClass
from nomadpy.runtime.event_loop.paced_socket import paced

log = logs.get(__name__)

_UNIX = "unix://"
STOP_S = 0.5  # aiohttp waits this long twice, and a blocking query uses all of it
_NEVER_S = 1e9  # idle connections are closed by Connection, which knows more than aiohttp
MAX_LINE_BYTES = 16 << 10
"""The request line limit. It fits the longest filter, fully percent-encoded."""


def _is_own_failure(record: logging.LogRecord) -> bool:
    """Exclude disconnects and malformed requests. aiohttp would log the request line, which can contain a token."""
    client_errors = (HttpProcessingError, ConnectionResetError, BrokenPipeError)
    return not (record.exc_info and isinstance(record.exc_info[1], client_errors))


_http_log = logging.getLogger(f"{__name__}.http")
_http_log.addFilter(_is_own_failure)


class ApiServer:
    """Listens on every configured address. `run` serves until it is canceled."""

    def __init__(self, app: web.Application) -> None:
        self._app = app
        self._entry = app[ENTRY_KEY]
        self._config = self._entry.api.config
        self._connections = Connections(self._entry, self._aiohttp_protocol)
        self._runner: web.AppRunner | None = None
        self._servers: list[asyncio.Server] = []
        self._unix_paths: list[str] = []
        self.addresses: list[
            str
        ] = []  # host:port with the real ports, or unix:///path; after start()

    async def run(self) -> None:
        """Start, serve until cancelled, stop. Raises ConfigError when an address cannot be used."""
        await self.start()
        try:
            await asyncio.Event().wait()
        finally:
            await self.stop()

    async def start(self) -> None:
        """Open the ports. Raises ConfigError naming the address that cannot be used; then none is open."""
        runner = web.AppRunner(
            self._app,
            access_log=None,
            logger=_http_log,
            max_line_size=MAX_LINE_BYTES,
            handler_cancellation=True,
            keepalive_timeout=_NEVER_S,
            shutdown_timeout=STOP_S,
        )
        await runner.setup()
        self._runner = runner
        try:
            for address in self._config.addresses:
                await self._listen(address)
        except OSError as cause:
            await self.stop()
            raise ConfigError(
                f"cannot serve the HTTP API on {address}: {cause.strerror or cause}; "
                "choose another address or port (ports.http, addresses.http)"
            ) from cause
        if self.addresses:
            log.info("http api listening", addresses=", ".join(self.addresses))

    async def stop(self) -> None:
        """Close the ports, and abort requests after a grace period. Idempotent."""
        for server in self._servers:
            server.close()
        self._servers.clear()
        endless = self._entry.api.endless
        while endless:
            endless.pop().reschedule(0)
        await self._connections.close(STOP_S)
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None
        for path in self._unix_paths:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
        self._unix_paths.clear()

    async def serve_socket(self, listening: socket.socket) -> asyncio.Server:
        """Serve a bound socket without TLS until the returned server is closed; `start` must have been called."""
        loop = asyncio.get_running_loop()
        if listening.family == socket.AF_UNIX:
            # asyncio would unlink the path on close. A task's is /proc/self/fd/N, where N is another file by then.
            return await loop.create_unix_server(
                self._protocol, sock=listening, cleanup_socket=False
            )
        server = await loop.create_server(
            self._protocol, sock=listening, backlog=TrafficClass.CLIENTS.value
        )
        listening.listen(BACKLOG)
        return server

    @property
    def context(self) -> Api:
        """The context that this server's handlers receive."""
        return self._entry.api

    def close_revoked(self) -> None:
        """Close the connections of clients whose certificates have been revoked."""
        self._connections.close_revoked()

    @property
    def connections(self) -> int:
        """The number of open TCP connections."""
        return self._connections.per_client.total()

    async def _listen(self, address: str) -> None:
        loop = asyncio.get_running_loop()
        if address.startswith(_UNIX):
            path = address.removeprefix(_UNIX)
            _remove_dead_socket(path)
            server = await loop.create_unix_server(self._protocol, path)
            os.chmod(path, 0o600)
            self._unix_paths.append(path)
            self._servers.append(server)
            self.addresses.append(address)
            return
        host, _, port = address.rpartition(":")
        if not port.isdecimal() or int(port) > 65535:
            raise ConfigError(f"the HTTP address {address!r} is not host:port")
        server = await loop.create_server(
            self._protocol,
            host.strip("[]") or None,
            int(port),
            backlog=TrafficClass.CLIENTS.value,
            reuse_address=True,
            start_serving=not self._config.tls,
        )
        bound: tuple[str, int] = server.sockets[0].getsockname()[:2]
        if self._config.tls:
            # It has only resolved the host and bound the sockets.
            with contextlib.closing(server):
                for sock in server.sockets:
                    self._servers.append(await self._serve_tls(sock.dup()))
        else:
            self._servers.append(server)
            # asyncio accepts as many connections in one iteration as its backlog says. More may wait in the kernel.
            for sock in server.sockets:
                with sock.dup() as listening:
                    listening.listen(BACKLOG)
        bound_host = f"[{bound[0]}]" if ":" in bound[0] else bound[0]
        self.addresses.append(f"{bound_host}:{bound[1]}")

    async def _serve_tls(self, listening: socket.socket) -> asyncio.Server:
        """Leave connections in the kernel's queue until they have sent data and can be served."""
        if hasattr(socket, "TCP_DEFER_ACCEPT"):
            listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
        return await asyncio.get_running_loop().create_server(
            self._protocol,
            sock=paced(listening),
            ssl=self._config.tls,
            ssl_handshake_timeout=self._config.handshake_timeout_s,
            backlog=BACKLOG,
        )

    def _protocol(self) -> asyncio.Protocol:
        return Connection(self._connections)

    def _aiohttp_protocol(self) -> asyncio.Protocol:
        runner = self._runner
        assert runner is not None
        assert runner.server is not None
        return runner.server()


def _remove_dead_socket(path: str) -> None:
    """Unlink a stale Unix socket. Raises OSError (EADDRINUSE) if it is in use."""
    # An ordinary file refuses connections as well.
    if not Path(path).is_socket():
        return
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(1)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)
