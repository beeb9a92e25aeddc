"""An HTTP connection, with its limits and a fast path for simple requests.

If a chunk contains exactly one simple GET, or one small write to a route with `fast_writes`, and the connection is idle, the request is handled directly. Anything else goes to
aiohttp's protocol, which is created on first use and hands the connection back after a complete request. The idle timeout for
both paths is enforced here.
"""

import asyncio
import collections
import socket
from collections.abc import Callable

from aiohttp import web

from nomadpy.api.context import Handler
from nomadpy.api.dispatch import PIECE_BYTES, Entry
from nomadpy.api.listener.extra_connections import (
    ExtraConnections,
    is_small_run_request,
    release,
)
from nomadpy.api.listener.request_parser import END, HeadRequest
from nomadpy.api.listener.response_writer import head_of
from nomadpy.api.listener.slow_clients import SlowClient
from nomadpy.api.messages import Reply
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop import fair_selector
from nomadpy.runtime.network.peer_user import is_peer_among

log = logs.get(__name__)

MAX_WAITING_BYTES = 64 * 1024
"""How much a client can pipeline during a request before reading is paused."""

_TOO_MANY = (
    b"HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"Content-Length: 44\r\nConnection: close\r\n\r\nYour IP is issuing too many concurrent conns"
)
_STRANGER = (
    b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n"
    b"This dev agent runs as root, so it serves only root and the user who started it with sudo. "
    b"To serve every user, set acl { allow_unauthenticated = true }."
)
_REVOKED = (
    b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"Content-Length: 40\r\nConnection: close\r\n\r\nYour client certificate has been revoked"
)


class Connections:
    """The open connections of one API server."""

    def __init__(self, entry: Entry, make_aiohttp: Callable[[], asyncio.Protocol]) -> None:
        self.entry = entry
        self.config = entry.api.config
        self.make_aiohttp = make_aiohttp
        self.per_client: collections.Counter[str] = collections.Counter()
        self.extra = ExtraConnections(self.config)
        self.more_headers = "".join(
            f"{name}: {value}\r\n" for name, value in self.config.response_headers
        )
        self.open: set[Connection] = set()

    def close_revoked(self) -> None:
        """Cut off the clients whose certificates have been revoked, including their streams."""
        for connection in [candidate for candidate in self.open if candidate.is_revoked()]:
            connection.abort()

    async def close(self, patience_s: float) -> None:
        """Close idle connections, and give the others up to `patience_s` to respond."""
        busy = [connection for connection in self.open if connection.finish()]
        for end in (Connection.cut, Connection.abort):
            if busy:
                await asyncio.wait([connection.lost for connection in busy], timeout=patience_s)
            busy = [connection for connection in busy if not connection.lost.done()]
            for connection in busy:
                end(connection)


class Connection(asyncio.Protocol):
    """One client connection."""

    def __init__(self, owner: Connections) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport = asyncio.Transport()
        self._client = ""
        self._is_extra = False
        self._refused = False
        self._closing = False
        self._seen_head = False
        self._tail = b""
        # The fast-path request in progress, and any data received since it started.
        self._read: asyncio.Task[None] | None = None
        self._is_reading = False
        self._waiting = b""
        # aiohttp's protocol, and what it has received since it took over the connection.
        self._aiohttp: asyncio.Protocol | None = None
        self._is_lent = False
        self._lent_bytes = 0
        self._lent_head_bytes = 0
        self._lent_requests = 0
        self._lent_until: int | None = None
        self._serving = 0
        self._is_stream = False
        self._idle_since = 0.0
        self._unsent_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._slow: SlowClient | None = None
        self._drained: asyncio.Future[None] | None = None
        self.lost: asyncio.Future[None] = self._loop.create_future()

    # -- asyncio callbacks --

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        owner, config = self._owner, self._owner.config
        peer, sock = transport.get_extra_info("peername"), transport.get_extra_info("socket")
        if sock is not None:
            fair_selector.assign(sock, fair_selector.TrafficClass.CLIENTS)
        if isinstance(peer, tuple):
            self._client = "127.0.0.1" if config.single_client else str(peer[0])
            owner.per_client[self._client] += 1
            limit = config.max_connections_per_client
            ordinary = owner.per_client[self._client] - owner.extra.count(self._client)
            is_over_limit = 0 < limit < ordinary
            self._is_extra = is_over_limit and owner.extra.add(self._client)
            too_many = is_over_limit and not self._is_extra
            is_stranger = config.local_users and not is_peer_among(sock, config.local_users)
            if too_many or is_stranger or self.is_revoked():
                self._refused = True
                transport.write(_TOO_MANY if too_many else _STRANGER if is_stranger else _REVOKED)
                transport.close()
                return
            # A blocking query can wait for minutes, so let the kernel detect dead peers.
            if sock is not None:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        owner.open.add(self)
        self._idle_since = self._loop.time()
        self._timer = self._loop.call_later(config.header_timeout_s, self._check_timeouts)

    def data_received(self, data: bytes) -> None:
        if self._refused or self._closing:
            return
        if not self._is_lent:
            if self._is_reading:
                self._waiting += data
                if len(self._waiting) > MAX_WAITING_BYTES:
                    self._transport.pause_reading()
                return
            entry = self._owner.entry
            plain = entry.plain_read(data) or entry.plain_write(data, self._client)
            if plain is not None and (not self._is_extra or is_small_run_request(plain[0])):
                self._seen_head = True
                self._is_reading = True
                self._read = self._loop.create_task(self._respond(*plain), name="http-read")
                return
        self._to_aiohttp(data)

    def eof_received(self) -> bool | None:
        return None

    def connection_lost(self, exc: Exception | None) -> None:
        self._closing = True
        self.lost.set_result(None)
        owner = self._owner
        owner.open.discard(self)
        if self._timer is not None:
            self._timer.cancel()
        if self._slow is not None:
            self._slow.resume()
        if self._client:
            owner.per_client[self._client] -= 1
            if owner.per_client[self._client] <= 0:
                del owner.per_client[self._client]
        if self._is_extra:
            owner.extra.remove(self._client)
        self._cancel_read()
        if self._aiohttp is not None:
            owner.entry.connections.pop(self._aiohttp, None)
            self._aiohttp.connection_lost(exc)

    def pause_writing(self) -> None:
        if self._refused:
            return
        config = self._owner.config
        if self._slow is None:
            metrics = self._owner.entry.api.local.metrics
            self._slow = SlowClient(self._transport, self._client, metrics)
        self._slow.pause(
            config.unread_stream_timeout_s if self._is_stream else config.unread_timeout_s
        )
        self._drained = self._loop.create_future()
        if self._aiohttp is not None:
            self._aiohttp.pause_writing()

    def resume_writing(self) -> None:
        if self._slow is not None:
            self._slow.resume()
        drained, self._drained = self._drained, None
        if drained is not None and not drained.done():
            drained.set_result(None)
        if self._aiohttp is not None and not self._refused:
            self._aiohttp.resume_writing()

    # -- requests that bypass aiohttp ------------------------------------------------------------------------

    async def _respond(self, request: HeadRequest, handler: Handler) -> None:
        transport = self._transport
        try:
            reply = await self._owner.entry.from_connection(request, handler, transport)
            if len(reply.body) <= PIECE_BYTES:
                transport.write(head_of(reply, self._owner.more_headers) + reply.body)
            else:
                with self._owner.entry.within_budget(request, reply, self._client) as admitted:
                    await self._write_in_pieces(admitted)
            if self._drained is not None:
                await self._drained
        except asyncio.CancelledError:
            self._close()
            raise
        except ConnectionError:
            transport.abort()
        except Exception as error:
            log.exception("failed to send response", path=request.path, error=type(error).__name__)
            transport.abort()
        self._idle_since = self._loop.time()
        if self._closing:
            self._close()
        elif self._waiting:
            self._loop.call_soon(self._process_buffered)
        else:
            self._is_reading = False

    async def _write_in_pieces(self, reply: Reply) -> None:
        self._transport.write(head_of(reply, self._owner.more_headers))
        body = memoryview(reply.body)
        for start in range(0, len(body), PIECE_BYTES):
            self._transport.write(body[start : start + PIECE_BYTES])
            if self._drained is not None:
                await self._drained

    def _cancel_read(self) -> None:
        if self._read is not None and self._read.cancel():
            # A canceled task holds its frames, and therefore this connection. That cycle would wait for a collection.
            self._read.add_done_callback(lambda _: setattr(self, "_read", None))

    def _process_buffered(self) -> None:
        data, self._waiting = self._waiting, b""
        self._is_reading = False
        if self._closing:
            self._close()
            return
        self._transport.resume_reading()
        self.data_received(data)

    def finish(self) -> bool:
        """Stop accepting requests, and close after the current response. Return whether one is in progress.

        Requests that aiohttp is serving are not affected.
        """
        if self._serving:
            return False
        self._closing = True
        if not self._is_reading:
            self._close()
        return self._is_reading

    def is_revoked(self) -> bool:
        """Whether the client presented a certificate that is revoked."""
        tls = self._transport.get_extra_info("ssl_object")
        certificate = None if tls is None else tls.getpeercert(binary_form=True)
        return certificate is not None and self._owner.config.is_revoked(certificate)

    def cut(self) -> None:
        """Cancel a read that takes too long."""
        self._cancel_read()
        self._close()

    def abort(self) -> None:
        """Discard what the client does not read."""
        self._transport.abort()

    def _close(self) -> None:
        """Close only once: after a second close, a TLS transport can no longer be aborted."""
        if not self._transport.is_closing():
            self._transport.close()

    # -- everything else -------------------------------------------------------------------------------------

    def _to_aiohttp(self, data: bytes) -> None:
        inner = self._aiohttp
        if inner is None:
            inner = self._aiohttp = self._owner.make_aiohttp()
            self._owner.entry.connections[inner] = self
            inner.connection_made(self._transport)
        if not self._is_lent:
            self._is_lent = True
            self._lent_bytes = 0
            self._lent_head_bytes = data.find(END) + len(END)
            self._lent_requests = 0
            self._lent_until = None
        self._lent_bytes += len(data)
        if not self._seen_head:
            # Only the end of the first head is looked for.
            self._tail = self._tail[-3:] + data
            if END in self._tail:
                self._seen_head, self._tail = True, b""
        inner.data_received(data)
        self._is_lent = self._lent_bytes != self._lent_until

    def admit(self, request: web.Request) -> bool:
        """Return whether the address's limit allows a request. If so, `request_ended` must follow."""
        return not self._is_extra or self._owner.extra.admit(self._client, request)

    def request_began(self, *, is_stream: bool) -> None:
        """Record that aiohttp is calling a handler on this connection."""
        self._serving += 1
        self._lent_requests += 1
        self._is_stream = is_stream

    def request_ended(self, request: web.Request) -> None:
        """Record that the handler returned. aiohttp writes the response before anything else runs here."""
        if self._is_extra:
            release(request)
        self._serving -= 1
        self._is_stream = False
        self._idle_since = self._loop.time()
        if (
            request.keep_alive
            # This is the first request since the handover and its headers arrived complete, so the end of its body is
            # known.
            and self._lent_requests == 1
            and self._lent_head_bytes >= len(END)
            and "Transfer-Encoding" not in request.headers
            and "Upgrade" not in request.headers
        ):
            self._lent_until = self._lent_head_bytes + (request.content_length or 0)
            self._is_lent = self._lent_bytes != self._lent_until

    # -- time ------------------------------------------------------------------------------------------------

    def _check_timeouts(self) -> None:
        """Close the connection if its request or idle timeout has expired."""
        if self._owner.config.tls and self._client and self._transport.is_closing():
            # TLS shutdown has its own timeout. aiohttp may have closed twice, which makes the transport's methods fail.
            return
        now = self._loop.time()
        idle_s = self._owner.config.keepalive_s
        due = self._idle_since + idle_s
        unsent, before = self._transport.get_write_buffer_size(), self._unsent_bytes
        self._unsent_bytes = unsent
        if self._is_reading or self._serving or (unsent and unsent != before):
            due = now + idle_s
        elif unsent or not self._seen_head:
            # Closing would wait until the client has read the rest.
            self._transport.abort()
            return
        elif due <= now:
            self._close()
            return
        self._timer = self._loop.call_at(due, self._check_timeouts)
