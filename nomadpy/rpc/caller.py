"""The interface for calling an RPC method, wherever it runs: `call` for a reply, and `open` for a stream.

The API, the client and the CLI reach the cluster only through a Caller. A server dispatches locally or forwards to the leader,
and a client sends the call to a server.
"""

from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec

from nomadpy.rpc.method import Method, StreamMethod


class Stream(Protocol):
    """An ordered, bidirectional stream of chunks of up to 1 MiB. Either side can finish sending first."""

    async def receive(self) -> bytes | None:
        """Return the next chunk, or None if the peer has finished. Raises the peer's NomadError if it failed."""
        ...

    async def send(self, chunk: bytes) -> None:
        """Send a chunk, waiting if the credit window is exhausted."""
        ...

    async def finish(self) -> None:
        """Close the sending side. Receiving continues."""
        ...


class Caller(Protocol):
    """Calls any method in rpc/methods/."""

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Return the method's reply struct. Raises NomadError: the server's own, or UnreachableError (definite),
        ConnectionLostError and DeadlineError (indefinite)."""
        ...

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Start a streaming method. Exiting the block closes it on both sides."""
        ...
