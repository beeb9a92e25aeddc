"""Choose which server to try next, and how long to back off.

`ServerList` orders the addresses, and `FailoverCaller` tries them in turn. It fails over only on errors that
guarantee the request had no effect, so a request is never applied twice.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import msgspec

from nomadpy.models.calls import ServerAddress
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    NoLeaderError,
    NotLeaderError,
    UnreachableError,
)
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)


class ServerList:
    """Known servers in the order they should be tried."""

    def __init__(self, addresses: Iterable[str], entropy: Entropy) -> None:
        """addresses: host:port from the configuration; shuffled, so that agents spread over servers."""
        self._entropy = entropy
        self._configured = list(dict.fromkeys(addresses))
        self._discovered: list[str] = []
        self._order = list(self._configured)
        entropy.shuffle(self._order)
        self._listeners: list[Callable[[list[str]], None]] = []

    def ordered(self) -> list[str]:
        """Return each server's host:port in the order to try them."""
        return list(self._order)

    def fall_back_to(self, addresses: Iterable[str]) -> None:
        """Add fallback servers after the known ones."""
        for address in addresses:
            if address not in self._configured:
                self._configured.append(address)
                self._order.append(address)

    def set_discovered(self, addresses: Iterable[str]) -> None:
        """Replace the servers that `retry_join` queries found, and try them first."""
        former, self._discovered = self._discovered, list(dict.fromkeys(addresses))
        self._entropy.shuffle(self._discovered)
        kept = [a for a in self._order if a not in former or a in self._configured]
        self._order = list(dict.fromkeys([*self._discovered, *kept]))
        for listener in self._listeners:
            listener(self.ordered())

    def prefer(self, address: str) -> None:
        """Try this server first, until a server reports the current list."""
        self._order = [address, *(other for other in self._order if other != address)]

    def subscribe(self, listener: Callable[[list[str]], None]) -> None:
        """Call `listener` with all addresses whenever they change."""
        self._listeners.append(listener)

    def update(self, servers: Iterable[ServerAddress]) -> None:
        """Apply a server list from a server, keeping the order of known servers. An empty list is ignored."""
        advertised = list(dict.fromkeys(server.rpc for server in servers if server.rpc))
        if not advertised:
            return
        kept = [address for address in self._order if address in advertised]
        new = [address for address in advertised if address not in kept]
        self._entropy.shuffle(new)
        changed = set(self._order) != set(advertised)
        self._order = kept + new
        if changed:
            log.info("server list updated", servers=",".join(self._order))
            for listener in self._listeners:
                listener(self.ordered())

    def failed(self, address: str) -> None:
        """Move an unresponsive server to the end. If only one is left, add the configured servers back."""
        if address in self._order:
            self._order.remove(address)
            self._order.append(address)
        # All the reported servers may be gone, so fall back to the configured ones.
        self._order.extend(a for a in self._configured if a not in self._order)


class FailoverCaller:
    """A Caller that fails over between servers."""

    def __init__(self, servers: ServerList, connect: Callable[[str], Caller]) -> None:
        """connect: returns the caller for one address. It is called for every request, so it should reuse connections."""
        self._servers = servers
        self._connect = connect

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Try each server until one accepts the request. Raises the last server's error."""
        last: UnreachableError | NoLeaderError | NotLeaderError | None = None
        for address in self._servers.ordered():
            try:
                return await self._connect(address).call(method, request, timeout_s=timeout_s)
            except (UnreachableError, NoLeaderError, NotLeaderError) as cause:
                self._servers.failed(address)
                last = cause
            except ConnectionLostError, DeadlineError:
                self._servers.failed(address)
                raise
        raise last or UnreachableError("no known servers")

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Open a stream on the first server that can be reached."""
        return self._open(method, request)

    @asynccontextmanager
    async def _open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AsyncIterator[Stream]:
        last: UnreachableError | None = None
        for address in self._servers.ordered():
            opening = self._connect(address).open(method, request)
            try:
                stream = await opening.__aenter__()
            except UnreachableError as cause:
                self._servers.failed(address)
                last = cause
                continue
            async with _Opened(opening):
                yield stream
            return
        raise last or UnreachableError("no known servers")


class _Opened:
    """Closes a stream whose context was entered manually."""

    def __init__(self, opening: AbstractAsyncContextManager[Stream]) -> None:
        self._opening = opening

    async def __aenter__(self) -> None:
        return None

    async def __aexit__(self, *error: Any) -> bool | None:
        return await self._opening.__aexit__(*error)


async def pause(backoff: Backoff, wake: asyncio.Event | None = None) -> None:
    """Wait for the next pause of `backoff`, or until `wake` is set."""
    if wake is None:
        await asyncio.sleep(backoff.next_s())
        return
    await wait_at_most(wake, backoff.next_s())
