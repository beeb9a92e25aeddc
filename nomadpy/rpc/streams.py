"""The receiving half of a stream, and in-process stream pairs.

Streams over a connection are in connection.py, and also read through an Inbox.
"""

import asyncio
from collections import deque

from nomadpy.rpc.frames import CHUNK_OVERHEAD, MAX_CHUNK, WINDOW
from nomadpy.runtime.errors import DefiniteError, NomadError, TooLargeError


class Inbox:
    """Received chunks that have not been read. Chunks that arrived before the stream closed are still delivered."""

    def __init__(self) -> None:
        self._chunks: deque[bytes] = deque()
        self._arrived = asyncio.Event()
        self._ended = False
        self._error: NomadError | None = None
        self.size = 0

    def put(self, chunk: bytes) -> None:
        """Queue a received chunk."""
        self._chunks.append(chunk)
        self.size += len(chunk) + CHUNK_OVERHEAD
        self._arrived.set()

    def end(self, error: NomadError | None = None) -> None:
        """Close the inbox. The first call wins, unless only a later one has an error."""
        self._ended = True
        self._error = self._error or error
        self._arrived.set()

    async def get(self) -> bytes | None:
        """The next chunk; None at the end. Raises the error that ended the stream."""
        while not self._chunks:
            if self._error is not None:
                raise self._error
            if self._ended:
                return None
            self._arrived.clear()
            await self._arrived.wait()
        chunk = self._chunks.popleft()
        self.size -= len(chunk) + CHUNK_OVERHEAD
        return chunk


class LocalStream:
    """One end of a stream inside this process; the same window as over a connection."""

    def __init__(self) -> None:
        self._inbox = Inbox()
        self._has_capacity = asyncio.Event()
        self._other: LocalStream = self
        self._finished = False
        self._closed = False
        self._error: NomadError | None = None

    async def receive(self) -> bytes | None:
        """Return the next chunk, or None if the peer has finished. Raises the peer's NomadError if it failed."""
        chunk = await self._inbox.get()
        if self._inbox.size < WINDOW:
            self._other._has_capacity.set()
        return chunk

    async def send(self, chunk: bytes) -> None:
        """Send a chunk, waiting if the window is full. Raises NomadError if the peer has closed the stream."""
        if len(chunk) > MAX_CHUNK:
            raise TooLargeError(f"a chunk of {len(chunk)} bytes is over the limit of {MAX_CHUNK}")
        while True:
            if self._closed:
                raise self._error or stream_is_over()
            if self._finished:
                raise DefiniteError("cannot send on a finished stream")
            if self._other._inbox.size < WINDOW:
                break
            self._has_capacity.clear()
            await self._has_capacity.wait()
        self._other._inbox.put(bytes(chunk))

    async def finish(self) -> None:
        """Close the sending side. Receiving continues."""
        if not self._finished:
            self._finished = True
            self._other._inbox.end()

    def end(self, error: NomadError | None = None) -> None:
        """Close this end in both directions, with `error` if it failed."""
        self._finished = True
        self._other._closed = True
        self._other._error = error
        self._other._inbox.end(error)
        self._other._has_capacity.set()


def local_pair() -> tuple[LocalStream, LocalStream]:
    """Return a pair of connected streams."""
    left, right = LocalStream(), LocalStream()
    left._other, right._other = right, left
    return left, right


def stream_is_over() -> NomadError:
    """Return the error for sending on a stream that the peer has closed normally."""
    return DefiniteError("the other side closed the stream")
