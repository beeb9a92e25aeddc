"""A raw connection for exec sessions that supports half-close.

The daemon closes a command's stdin when the client shuts down its write side. asyncio's TLS transport cannot
half-close, so this module runs TLS over a plain stream.
"""

import asyncio
import contextlib
import ssl

_CHUNK = 32768


class Connection:
    """One task may read while another writes. Methods raise OSError, including ssl.SSLError."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._tls: ssl.SSLObject | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._buffer = bytearray()
        self._input_ended = self._output_ended = False

    async def start_tls(self, context: ssl.SSLContext, host: str) -> None:
        """Do the handshake, which verifies that the daemon's certificate is for `host`."""
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self._send_records()
                if not (data := await self._reader.read(_CHUNK)):
                    raise ConnectionResetError("closed during the TLS handshake") from None
                self._incoming.write(data)
            else:
                self._decrypt(self._tls)
                return

    async def read(self) -> bytes:
        """Return the next bytes, or b"" at EOF."""
        while not self._buffer and not self._output_ended:
            await self._receive()
        return self._consume(len(self._buffer))

    async def read_exactly(self, size: int) -> bytes:
        """Raises asyncio.IncompleteReadError at an early EOF."""
        while len(self._buffer) < size:
            await self._receive_more()
        return self._consume(size)

    async def read_until(self, separator: bytes) -> bytes:
        """Read up to and including the separator. Raises asyncio.IncompleteReadError at an early EOF."""
        while (at := self._buffer.find(separator)) < 0:
            await self._receive_more()
        return self._consume(at + len(separator))

    async def write(self, data: bytes) -> None:
        """Send bytes, with backpressure."""
        if self._input_ended:
            raise BrokenPipeError("stdin is closed")
        if self._tls is None:
            self._writer.write(data)
        else:
            self._tls.write(data)
            self._send_records()
        await self._writer.drain()

    def end_input(self) -> None:
        """Close the sending side."""
        if self._input_ended:
            return
        self._input_ended = True
        if self._tls is None:
            self._writer.write_eof()
            return
        # This sends close_notify. The daemon's own comes after the last output.
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.unwrap()
        self._send_records()

    def close(self) -> None:
        """Close both sides, and drop input that the daemon has not read."""
        self._writer.transport.abort()

    async def _receive_more(self) -> None:
        if self._output_ended:
            raise asyncio.IncompleteReadError(bytes(self._buffer), None)
        await self._receive()

    async def _receive(self) -> None:
        data = await self._reader.read(_CHUNK)
        if not data:
            self._output_ended = True
        elif self._tls is None:
            self._buffer += data
        else:
            self._incoming.write(data)
            self._decrypt(self._tls)

    def _decrypt(self, tls: ssl.SSLObject) -> None:
        # Read every complete record immediately, because `unwrap` fails on unread application data.
        with contextlib.suppress(ssl.SSLWantReadError):
            with contextlib.suppress(ssl.SSLZeroReturnError):
                while data := tls.read(_CHUNK):
                    self._buffer += data
            self._output_ended = True
        self._send_records()

    def _send_records(self) -> None:
        if self._outgoing.pending:
            self._writer.write(self._outgoing.read())

    def _consume(self, size: int) -> bytes:
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data
