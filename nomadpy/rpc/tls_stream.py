"""Adapt an asyncio transport, with or without TLS, to a ByteStream with a bounded read buffer.

Handshakes and authentication are in tls_network.py.
"""

import asyncio
import contextlib
import socket
from collections import deque
from typing import cast

from nomadpy.pki.roles import Identity

READ_HIGH = 256 * 1024
READ_LOW = 64 * 1024
WRITE_HIGH = 256 * 1024
WRITE_PIECE = 64 * 1024
CLOSE_TIMEOUT_S = 10.0
# Drop a connection whose data goes unacknowledged for this long. Otherwise, TCP backs off exponentially: after a
# seven-second partition, the next retransmission would take six more seconds and delay everything that waits for this
# peer.
UNHEARD_MS = 5000
_NOBODY = Identity(role="", region="")


class TransportStream(asyncio.Protocol):
    """One connection. Reading pauses at READ_HIGH unread bytes, which applies backpressure to the peer."""

    def __init__(self, peer_address: str, *, paused: bool) -> None:
        """paused: do not read until TLS has taken over the transport."""
        self.peer_address = peer_address
        self.peer = _NOBODY
        self._start_paused = paused
        self._raw: asyncio.Transport | None = None
        self._transport: asyncio.Transport | None = None
        self._chunks: deque[bytes] = deque()
        self._unread = 0
        self._reading_paused = False
        self._writing_paused = False
        self._ended = False
        self._error: Exception | None = None
        self._reader: asyncio.Future[None] | None = None
        self._drainers: list[asyncio.Future[None]] = []
        self._backlog: deque[memoryview] = deque()
        self._backlog_size = 0
        self._closing = False
        self._deadline: asyncio.TimerHandle | None = None

    # -- setup ---------------------------------------------------------------------------------------

    @property
    def raw(self) -> asyncio.Transport:
        """The underlying TCP transport."""
        assert self._raw is not None
        return self._raw

    @property
    def connected(self) -> bool:
        """Whether a transport has taken over the socket, and will close it."""
        return self._raw is not None or self._ended

    def secured(self, transport: asyncio.Transport) -> None:
        """Switch to the TLS transport."""
        self._transport = transport
        transport.set_write_buffer_limits(high=WRITE_HIGH)

    # -- ByteStream ----------------------------------------------------------------------------------

    async def read(self, limit: int) -> bytes:
        """Read up to `limit` bytes, or b"" at EOF. Raises the connection's OSError if it failed."""
        while not self._chunks:
            if self._error is not None:
                raise self._error
            if self._ended:
                return b""
            assert self._reader is None, "two tasks read one stream"
            self._reader = asyncio.get_running_loop().create_future()
            try:
                await self._reader
            finally:
                self._reader = None
        chunk = self._chunks.popleft()
        if len(chunk) > limit:
            self._chunks.appendleft(chunk[limit:])
            chunk = chunk[:limit]
        self._unread -= len(chunk)
        if self._reading_paused and self._unread <= READ_LOW:
            self._reading_paused = False
            if self._transport is not None and not self._ended:
                self._transport.resume_reading()
        return chunk

    def write(self, data: bytes) -> None:
        """Queue bytes. They are dropped if the stream is closed, which `read` and `drain` report."""
        transport = self._transport
        if transport is None or self._closing or transport.is_closing():
            return
        if not self._backlog and not self._writing_paused and len(data) <= WRITE_PIECE:
            transport.write(data)
            return
        view = memoryview(data)
        for cut in range(0, len(data), WRITE_PIECE):
            self._backlog.append(view[cut : cut + WRITE_PIECE])
        self._backlog_size += len(data)
        self._feed()

    def _feed(self) -> None:
        """Write to the transport in pieces.

        The TLS layer would accept any amount and pass it to TCP, and neither counts what the other has buffered. Keeping the
        backlog here makes it measurable.
        """
        transport = self._transport
        while self._backlog and not self._writing_paused and transport is not None:
            piece = self._backlog.popleft()
            self._backlog_size -= len(piece)
            transport.write(piece)
        if self._backlog or self._writing_paused:
            return
        for waiter in self._drainers:
            if not waiter.done():
                waiter.set_result(None)
        if self._closing and transport is not None:
            transport.close()

    @property
    def queued(self) -> int:
        """The number of bytes not yet passed to the kernel, including those buffered by TLS."""
        if self._transport is None or self._raw is None:
            return 0
        size = self._backlog_size + self._transport.get_write_buffer_size()
        if self._raw is not self._transport:
            size += self._raw.get_write_buffer_size()
        return size

    async def drain(self) -> None:
        """Wait until less than about 600 KiB are queued; raises ConnectionResetError when the connection is gone."""
        if self._ended:
            raise ConnectionResetError("the connection is closed")
        if not self._writing_paused and not self._backlog:
            return
        waiter = asyncio.get_running_loop().create_future()
        self._drainers.append(waiter)
        try:
            await waiter
        finally:
            with contextlib.suppress(ValueError):
                self._drainers.remove(waiter)

    def close(self) -> None:
        """Flush queued data and close gracefully. Aborts if the peer reads nothing for CLOSE_TIMEOUT_S."""
        if self._transport is None or self._closing:
            return
        self._closing = True
        if self._backlog or self._writing_paused:
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_later(CLOSE_TIMEOUT_S, self.abort)
        else:
            self._transport.close()

    def abort(self) -> None:
        """Close immediately."""
        self._closing = True
        self._backlog.clear()
        self._backlog_size = 0
        if self._transport is not None:
            self._transport.abort()

    # -- asyncio.Protocol ------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._raw = self._transport = cast(asyncio.Transport, transport)
        connection = transport.get_extra_info("socket")
        if connection is not None:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNHEARD_MS)
        self._transport.set_write_buffer_limits(high=WRITE_PIECE)
        if self._start_paused:
            self._transport.pause_reading()

    def data_received(self, data: bytes) -> None:
        """Buffer the bytes for `read`."""
        self._chunks.append(bytes(data))
        self._unread += len(data)
        if self._unread >= READ_HIGH and not self._reading_paused and self._transport is not None:
            self._reading_paused = True
            self._transport.pause_reading()
        self._wake_reader()

    def eof_received(self) -> bool:
        """Close on EOF, because half-closed connections are not used."""
        self._wake_reader()
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake all waiters."""
        self._ended = True
        self._error = exc
        self._backlog.clear()
        if self._deadline is not None:
            self._deadline.cancel()
        self._wake_reader()
        for waiter in self._drainers:
            if not waiter.done():
                waiter.set_exception(ConnectionResetError("the connection is closed"))
        # Break the reference cycle with the transports, so that memory is freed without a garbage collection.
        self._transport = self._raw = None

    def pause_writing(self) -> None:
        """The transport's buffer is full."""
        self._writing_paused = True

    def resume_writing(self) -> None:
        """The transport's buffer is low."""
        self._writing_paused = False
        self._feed()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
