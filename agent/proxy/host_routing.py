"""Route connections on one shared port to services by hostname.

The proxy peeks at the first bytes without consuming them. By default, TLS passes through to the instance, which has
the certificate. If the operator configures a certificate, the proxy terminates TLS and instances receive plain
HTTP.
"""

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import Callable

from nomadpy.agent.proxy import peers
from nomadpy.agent.proxy.relay import prepare
from nomadpy.agent.proxy.requested_host import HANDSHAKE, MAX_BYTES, NoNameError, host_of
from nomadpy.agent.proxy.services import Service, Surroundings
from nomadpy.agent.proxy.table import Resident, Table, is_routed_in
from nomadpy.pki.pem import load_certificate
from nomadpy.runtime.event_loop.relay_selector import READ

FIRST_BYTES_S = 10.0
"""How long a client has to send a hostname."""
CHUNK_BYTES = 64 * 1024
_UNKNOWN_TLS = b"\x15\x03\x03\x00\x02\x02\x70"
"""The fatal alert unrecognized_name."""
_TEXT = b"No service has this host name.\n"
_UNKNOWN_HTTP = (
    b"HTTP/1.1 404 Not Found\r\nContent-Type: text/plain\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n%s" % (len(_TEXT), _TEXT)
)
_TLS_ONLY = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nThis port accepts only HTTPS.\n"
_MAX_PROXY_LINE = 108

Find = Callable[[str, str], Service | None]
"""Finds the service for a hostname at a node address."""
Permits = Callable[[Service, Resident | None], bool]
"""Whether a caller may find a service by its host name. If not, the name is reported as unknown."""


_Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class WebPort:
    """Accepts connections on the shared web port."""

    def __init__(
        self, around: Surroundings, find: Find, permits: Permits = lambda _service, _caller: True
    ) -> None:
        self._surroundings = around
        self._find = find
        self._permits = permits
        self._certificate: tuple[tuple[str, int], ssl.SSLContext] | None = None
        self.certificate = ""
        """Path of a PEM file with a certificate and its key; "" lets TLS through."""
        self.reject_plain_http = False
        self.table = Table()

    def accept_from_haproxy(
        self, client: socket.socket, caller_at: Callable[[str], Resident | None]
    ) -> None:
        """Accept a connection that starts with a PROXY protocol line, which HAProxy sends in one piece."""
        prepare(client)
        selector = self._surroundings.selector

        def read_header(_: int) -> None:
            try:
                line = client.recv(_MAX_PROXY_LINE, socket.MSG_PEEK).partition(b"\n")[0]
                _proxy, _family, source, destination, *_ports = (
                    client.recv(len(line) + 1).decode().split()
                )
            except BlockingIOError:
                return
            except OSError, ValueError:
                self._reject(client, b"")
                return
            selector.drop(client.fileno())
            selector.attend()
            self.accept(client, caller_at(source), destination, source)

        selector.handle(client.fileno(), READ, read_header)

    def accept(
        self, client: socket.socket, caller: Resident | None, address: str = "", source: str = ""
    ) -> None:
        """Accept a connection and wait for its hostname. address, source: its two ends, if it came through HAProxy."""
        prepare(client)
        selector = self._surroundings.selector
        timeout = self._surroundings.loop.call_later(FIRST_BYTES_S, self._reject, client, b"")

        def peek_hostname(_: int) -> None:
            data, name, destination = b"", None, ""
            try:
                destination = address or client.getsockname()[0]
                if is_routed_in(self.table, source or client.getpeername()[0], destination):
                    destination = ""
                data = client.recv(MAX_BYTES, socket.MSG_PEEK)
                name = host_of(data)
            except BlockingIOError:
                return
            except OSError, NoNameError:
                name = ""
            # A short read means that the client has closed its side.
            if name is None and len(data) >= client.getsockopt(
                socket.SOL_SOCKET, socket.SO_RCVLOWAT
            ):
                # Wake up only when more data arrives.
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, len(data) + 1)
                return
            timeout.cancel()
            selector.attend()
            service = self._find(name, destination) if name else None
            if self.reject_plain_http and not address and data[:1] != bytes([HANDSHAKE]):
                self._reject(client, _TLS_ONLY)
                return
            if service is None or not self._permits(service, caller):
                secure = data[:1] == bytes([HANDSHAKE])
                self._reject(client, _UNKNOWN_TLS if secure else _UNKNOWN_HTTP)
                return
            selector.drop(client.fileno())
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
            if data[0] == HANDSHAKE and self.certificate and not address:
                self._surroundings.tasks.create_task(
                    self._terminate_tls(client, service, caller), name="tls"
                )
            else:
                service.accept(client, caller)

        selector.handle(client.fileno(), READ, peek_hostname)

    def _reject(self, client: socket.socket, response: bytes) -> None:
        self._surroundings.selector.drop(client.fileno())
        with contextlib.suppress(OSError):
            # Drain unread data, which would otherwise reset the connection and lose the response.
            client.recv(MAX_BYTES)
            client.send(response)
        client.close()

    async def _terminate_tls(
        self, client: socket.socket, service: Service, caller: Resident | None
    ) -> None:
        """Terminate the client's TLS and relay plaintext to the instance through a socket pair."""
        loop = self._surroundings.loop
        tls_end, relay_end = socket.socketpair()
        try:
            reader = asyncio.StreamReader(limit=CHUNK_BYTES)
            protocol = asyncio.StreamReaderProtocol(reader)
            transport, _ = await loop.connect_accepted_socket(
                lambda: protocol,
                client,
                ssl=self._context(),
                ssl_handshake_timeout=peers.HANDSHAKE_S,
            )
            inner = await asyncio.open_connection(sock=tls_end, limit=CHUNK_BYTES)
        except OSError, ValueError:
            for sock in (client, tls_end, relay_end):
                sock.close()
            return
        service.accept(relay_end, caller)
        writer = asyncio.StreamWriter(transport, protocol, reader, loop)
        await _copy_bidirectional((reader, writer), inner)

    def _context(self) -> ssl.SSLContext:
        """Raises OSError for an unusable certificate file. A renewed certificate applies to the next connection."""
        key = (self.certificate, os.stat(self.certificate).st_mtime_ns)
        if self._certificate is None or self._certificate[0] != key:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            load_certificate(context, self.certificate)
            context.set_alpn_protocols(["http/1.1"])
            self._certificate = (key, context)
        return self._certificate[1]


async def _copy_bidirectional(client: _Streams, instance: _Streams) -> None:
    """Copy until both sides reach EOF or one fails."""
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(_copy(client[0], instance[1]), name="to the instance")
            group.create_task(_copy(instance[0], client[1]), name="to the client")
    finally:
        client[1].close()
        instance[1].close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()
            return
    writer.close()
