"""A pool of outgoing connections, one per address, opened on first use.

After a failed dial, calls fail immediately with UnreachableError for an exponentially growing period, so that callers move on
to another peer. Connections also serve incoming calls, which is how servers reach clients.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec

from nomadpy.rpc.caller import Stream
from nomadpy.rpc.connection import Connection
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.listener import CALLS
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.network import Network
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError, UnreachableError
from nomadpy.runtime.event_loop.task_owner import Tasks

DIAL_TIMEOUT_S = 10.0
BACKOFF_FIRST_S = 0.1
BACKOFF_LIMIT_S = 2.0
PEERS_KEPT = 256


class _Peer:
    """The connection state for one address."""

    def __init__(self) -> None:
        self.connection: Connection | None = None
        self.dialing: asyncio.Task[Connection | NomadError] | None = None
        self.failures = 0
        self.retry_at = 0.0
        self.error: NomadError | None = None

    @property
    def idle(self) -> bool:
        return self.connection is None and self.dialing is None


class Pool:
    """Connections to other agents. `close` closes them all."""

    def __init__(self, network: Network, dispatcher: Dispatcher | None, entropy: Entropy) -> None:
        """dispatcher: serves incoming calls on the connections that we dialed. If None, they are rejected."""
        self._network = network
        self._dispatcher = dispatcher
        self._entropy = entropy
        self._peers: dict[tuple[str, str], _Peer] = {}
        self._tasks = Tasks()
        self._closed = False

    def separate(self) -> Pool:
        """A new pool on the same network, which serves no calls. Its owner closes it."""
        return Pool(self._network, None, self._entropy)

    async def get(self, address: str, role: str = "server") -> Connection:
        """The open connection to host:port, dialing when there is none. Raises UnreachableError and
        PermissionDeniedError (the peer does not prove `role`), both definite.
        """
        if self._closed:
            raise UnreachableError(f"{address}: this node is shutting down")
        peer = self._peer(address, role)
        if peer.connection is not None and not peer.connection.closed:
            return peer.connection
        if peer.dialing is None:
            if peer.error is not None and asyncio.get_running_loop().time() < peer.retry_at:
                raise _copy_error(peer.error)
            peer.dialing = self._tasks.start(
                self._dial(peer, address, role), name=f"dial {address}"
            )
        dialing = peer.dialing
        try:
            # Shielded: others wait for the same dial.
            result = await asyncio.shield(dialing)
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            # A caller that is canceled together with the pool must not retry.
            if dialing.cancelled() and self._closed and not (caller and caller.cancelling()):
                raise UnreachableError(f"{address}: this node is shutting down") from None
            raise
        if isinstance(result, NomadError):
            raise _copy_error(result)
        return result

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self,
        address: str,
        method: Method[Q, R],
        request: Q,
        *,
        role: str = "server",
        timeout_s: float | None = None,
    ) -> R:
        """Call a method at an address. Raises the errors of Connection.call and `get`.

        `timeout_s` includes dialing. A dial timeout raises UnreachableError, because nothing was sent.
        """
        if timeout_s is None:
            connection = await self.get(address, role)
            return await connection.call(method, request)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        try:
            async with asyncio.timeout_at(deadline):
                connection = await self.get(address, role)
        except TimeoutError as cause:
            raise UnreachableError(
                f"{address}: no connection within {timeout_s:g} seconds"
            ) from cause
        return await connection.call(method, request, timeout_s=deadline - loop.time())

    @asynccontextmanager
    async def open[Q: msgspec.Struct](
        self, address: str, method: StreamMethod[Q], request: Q, *, role: str = "server"
    ) -> AsyncIterator[Stream]:
        """Start a streaming method at an address. Raises the errors of Connection.open and `get`."""
        connection = await self.get(address, role)
        async with connection.open(method, request) as stream:
            yield stream

    @property
    def connections(self) -> list[Connection]:
        """The open connections."""
        return [
            peer.connection
            for peer in self._peers.values()
            if peer.connection is not None and not peer.connection.closed
        ]

    async def close(self) -> None:
        """Close all connections, cancel all dials, and wait for them to finish. In-flight calls fail."""
        self._closed = True
        for connection in self.connections:
            connection.close()
        await self._tasks.close()

    def _peer(self, address: str, role: str) -> _Peer:
        key = (address, role)
        peer = self._peers.get(key)
        if peer is None:
            if len(self._peers) >= PEERS_KEPT:
                for old in [key for key, known in self._peers.items() if known.idle]:
                    del self._peers[old]
            peer = self._peers[key] = _Peer()
        return peer

    async def _dial(self, peer: _Peer, address: str, role: str) -> Connection | NomadError:
        """Dial once. Errors are returned instead of raised, because there may be no waiters left."""
        try:
            async with asyncio.timeout(DIAL_TIMEOUT_S):
                stream = await self._network.dial(address, role=role)
        except TimeoutError:
            error: NomadError = UnreachableError(f"{address}: the connection attempt timed out")
        except NomadError as cause:
            error = cause
        except OSError as cause:
            error = UnreachableError(f"{address}: {cause}")
        else:
            stream.write(CALLS)
            connection = Connection(stream, self._dispatcher, dialer=True)
            peer.connection, peer.error = connection, None
            self._tasks.start(self._run(peer, connection), name=f"connection {address}")
            return connection
        finally:
            peer.dialing = None
        self._failed(peer, error)
        return error

    async def _run(self, peer: _Peer, connection: Connection) -> None:
        try:
            await connection.run()
        finally:
            if peer.connection is connection:
                peer.connection = None
            if connection.received_data:
                peer.failures = 0
            else:
                # The peer accepted the connection but sent nothing. It may have rejected our certificate, or be
                # shutting down.
                reason = "the peer closed the last connection without sending anything"
                self._failed(peer, UnreachableError(f"{connection.address}: {reason}"))

    def _failed(self, peer: _Peer, error: NomadError) -> None:
        limit = doubled(BACKOFF_FIRST_S, BACKOFF_LIMIT_S, peer.failures)
        peer.failures += 1
        peer.error = error
        peer.retry_at = asyncio.get_running_loop().time() + self._entropy.uniform(limit / 2, limit)


def _copy_error(error: NomadError) -> NomadError:
    """Copy an error for another waiter, because one exception object must not be raised in two tasks."""
    return NomadError.from_wire(error.to_wire())
