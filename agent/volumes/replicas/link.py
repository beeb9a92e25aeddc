"""Connect a worker's socket to an RPC stream, within the node's rate limit."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from nomadpy.rpc.caller import Stream
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.runtime.fair_slots import FairSlots

_CHUNK_BYTES = 128 << 10
_BURST_S = 0.1


class ReplicaError(DefiniteError):
    """The target rejected or failed a transfer. The `problem` detail classifies it."""

    code = "volume-replica"


class RateLimit:
    """Shares a rate equally between namespaces. 0 is unlimited."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._turns = FairSlots(1)
        self._free_s = float("-inf")

    async def take(self, namespace: str, size: int) -> None:
        """Wait until this many bytes may be sent."""
        if self._bytes_per_s:
            async with self._turns.slot(namespace):
                now_s = asyncio.get_running_loop().time()
                self._free_s = max(self._free_s, now_s - _BURST_S) + size / self._bytes_per_s
                await asyncio.sleep(max(0.0, self._free_s - now_s))


class Link:
    """`far` is the worker's end. `error` is what ended the stream, if anything."""

    def __init__(self) -> None:
        self._near, self.far = socket.socketpair()
        self._near.setblocking(False)
        self.sent_bytes = 0
        self.error: NomadError | None = None

    def close(self) -> None:
        """Close both ends."""
        self._near.close()
        self.far.close()

    @contextlib.asynccontextmanager
    async def connected(
        self,
        group: asyncio.TaskGroup,
        stream: Stream,
        throttle: Callable[[int], Awaitable[None]] | None = None,
    ) -> AsyncIterator[asyncio.Task[None]]:
        """Copy in both directions. Yields a task that ends when all of the worker's output has been sent."""
        upload = group.create_task(self._upload(stream, throttle), name="replica upload")
        download = group.create_task(self._download(stream), name="replica download")
        try:
            yield upload
        finally:
            self._hang_up()
            await cancel(upload, download)

    async def _upload(
        self, stream: Stream, throttle: Callable[[int], Awaitable[None]] | None
    ) -> None:
        loop = asyncio.get_running_loop()
        # `_download` gets the same error.
        with contextlib.suppress(OSError, NomadError):
            while data := await loop.sock_recv(self._near, _CHUNK_BYTES):
                if throttle is not None:
                    await throttle(len(data))
                await stream.send(data)
                self.sent_bytes += len(data)

    async def _download(self, stream: Stream) -> None:
        try:
            with contextlib.suppress(OSError):
                while (data := await stream.receive()) is not None:
                    await asyncio.get_running_loop().sock_sendall(self._near, data)
        except NomadError as error:
            self.error = error
        self._hang_up()

    def _hang_up(self) -> None:
        with contextlib.suppress(OSError):
            self._near.shutdown(socket.SHUT_RDWR)


async def cancel(*tasks: asyncio.Task[Any]) -> None:
    """Cancel tasks and wait for them, without interrupting a cleanup that has begun."""
    for task in tasks:
        if not task.cancelling():
            task.cancel()
    if tasks:
        await asyncio.wait(tasks)
