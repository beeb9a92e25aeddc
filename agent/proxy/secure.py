"""TLS between the proxies of two nodes, driven directly by epoll.

asyncio streams use several times as much CPU per message.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable

from nomadpy.agent.proxy.relay import BUFFER, BUFFER_VIEW, End, Relay
from nomadpy.runtime.event_loop.relay_selector import READ, RelaySelector

CHUNK_BYTES = 64 * 1024
_LENGTH_BYTES = 4
_END_MARKER = bytes(_LENGTH_BYTES)


async def step[T](sock: ssl.SSLSocket, act: Callable[[], T]) -> T:
    """Retry a nonblocking TLS operation, such as a handshake or read, until it completes. Raises OSError."""
    loop = asyncio.get_running_loop()
    while True:
        ready = asyncio.Event()
        try:
            return act()
        except ssl.SSLWantReadError:
            add, remove = loop.add_reader, loop.remove_reader
        except ssl.SSLWantWriteError:
            add, remove = loop.add_writer, loop.remove_writer
        add(sock.fileno(), ready.set)
        try:
            await ready.wait()
        finally:
            remove(sock.fileno())


class SecureEnd(End):
    """The side of a relayed connection that faces another proxy. Data is framed in chunks; see peers.py."""

    __slots__ = ("_length", "_remaining_bytes", "_sent_all", "_tls")

    def __init__(
        self, sock: socket.socket, selector: RelaySelector, relay: Relay, *, is_client: bool
    ) -> None:
        assert isinstance(sock, ssl.SSLSocket)
        super().__init__(sock, selector, relay, is_client=is_client)
        self.send = self._send_chunks
        self._write = self._put
        self._tls = sock
        # The bytes remaining in the current chunk, and the partial length prefix of the next.
        self._remaining_bytes = 0
        self._length = b""
        self._sent_all = False

    # -- writing ----------------------------------------------------------------------------------

    def _put(self, data: memoryview) -> int:
        try:
            return self._tls.send(data)
        except ssl.SSLWantWriteError, ssl.SSLWantReadError:
            raise BlockingIOError from None

    def _send_chunks(self, data: memoryview) -> int:
        """Accept all the data, buffering what cannot be sent yet."""
        chunks = bytearray()
        for start in range(0, len(data), CHUNK_BYTES):
            part = data[start : start + CHUNK_BYTES]
            chunks += len(part).to_bytes(_LENGTH_BYTES, "big")
            chunks += part
        self._put_or_keep(chunks)
        return len(data)

    def _put_or_keep(self, data: bytes | bytearray) -> bool:
        try:
            # All or nothing.
            self._put(memoryview(data))
        except BlockingIOError:
            self.keep(memoryview(data))
            return False
        return True

    def send_first(self, data: bytes) -> None:
        """See End."""
        self._send_chunks(memoryview(data))

    def end(self) -> None:
        """See End. TLS has no half-close, so an empty chunk signals EOF."""
        if self._pending:
            return
        if not self._sent_all:
            self._sent_all = True
            try:
                if not self._put_or_keep(_END_MARKER):
                    return
            except OSError:
                self._relay.abort()
                return
        if self.finished:
            self._relay.close()

    # -- reading ----------------------------------------------------------------------------------

    def wait(self, events: int) -> None:
        """See End. Data that TLS has already decrypted triggers no event."""
        resumes = events & READ and not self.interest & READ
        super().wait(events)
        if resumes and self._tls.pending():
            self._read()

    def _read(self) -> None:
        while True:
            try:
                count = self._tls.recv_into(BUFFER)
            except ssl.SSLWantReadError, ssl.SSLWantWriteError:
                return
            except OSError:
                count = 0
            if not count or not self._forward_chunks(count):
                # The connection was reset, or the peer is not a nomadpy proxy.
                if self.is_client or not self._relay.repeat():
                    self._relay.abort()
                return
            if self.sock.fileno() < 0 or not self.interest & READ or not self._tls.pending():
                return

    def _forward_chunks(self, count: int) -> bool:
        """Forward the chunks' payloads. Returns False if a chunk is too long."""
        at, parts, is_last = 0, [], False
        while at < count and not is_last:
            if self._remaining_bytes:
                size = min(self._remaining_bytes, count - at)
                parts.append(BUFFER_VIEW[at : at + size])
                self._remaining_bytes -= size
                at += size
                continue
            size = min(_LENGTH_BYTES - len(self._length), count - at)
            self._length += BUFFER_VIEW[at : at + size]
            at += size
            if len(self._length) == _LENGTH_BYTES:
                self._remaining_bytes, self._length = int.from_bytes(self._length, "big"), b""
                is_last = not self._remaining_bytes
                if self._remaining_bytes > CHUNK_BYTES:
                    return False
        if parts:
            self.pass_on(parts[0] if len(parts) == 1 else memoryview(b"".join(parts)))
        if is_last and self.sock.fileno() >= 0:
            if not self.is_client and self._relay.repeat():
                return True
            self.finish()
        return True
