"""The network interface: ordered byte streams to authenticated peers.

Agents use TLS over TCP (`rpc/tls_network.py`), and the simulator has its own implementation (`simulator/network.py`). Both
deliver bytes in order, and lose them only by disconnecting.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

from nomadpy.pki.roles import Identity


class ByteStream(Protocol):
    """One connection. `read` returns b"" at the end; a broken one raises OSError (ConnectionError)."""

    @property
    def peer(self) -> Identity:
        """The peer's identity."""
        ...

    @property
    def peer_address(self) -> str:
        """host:port of the other end, for logs."""
        ...

    async def read(self, limit: int) -> bytes:
        """Up to `limit` bytes, at least one unless the stream has ended."""
        ...

    def write(self, data: bytes) -> None:
        """Queue bytes; never blocks. The owner watches `queued` and bounds it."""
        ...

    @property
    def queued(self) -> int:
        """Bytes written and not yet handed to the network."""
        ...

    async def drain(self) -> None:
        """Wait until `queued` is low again."""
        ...

    def close(self) -> None:
        """Flush queued data and close the stream. Idempotent."""
        ...

    def abort(self) -> None:
        """Close the stream immediately, dropping queued data."""
        ...


Accept = Callable[[ByteStream], Awaitable[None]]
"""Serves one accepted stream; the stream is closed when it returns."""


class Listening(Protocol):
    """An open port."""

    @property
    def address(self) -> str:
        """The bound host:port."""
        ...

    async def close(self) -> None:
        """Stop accepting connections. Existing streams stay open."""
        ...


class Network(Protocol):
    """Opens and accepts one agent's streams."""

    async def dial(self, address: str, *, role: str) -> ByteStream:
        """Connect to host:port, and require the peer to prove `role` (server or client).

        Raises UnreachableError if the connection fails, or PermissionDeniedError if the peer has the wrong identity.
        """
        ...

    async def listen(self, address: str, accept: Accept) -> Listening:
        """Serve a port; `accept` runs once for each authenticated stream, in a task of the listener."""
        ...
