"""Cache encoded rows and responses so that identical requests share them.

A row is re-encoded only when it changes, and a response only when one of its tables changes.
Both caches have a size limit; anything that does not fit is encoded on every request.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Iterable
from typing import Any

import msgspec

MAX_ROW_BYTES = 96 << 20
MAX_BODY_BYTES = 64 << 20
MAX_BODIES = 1024
"""Limits overhead: an empty list is two bytes, but its cache entry takes about a thousand."""

encode = msgspec.json.Encoder(order=None).encode


def itself(value: Any) -> Any:
    """Return the object unchanged, for lists of full objects."""
    return value


class EncodedRows:
    """Encoded rows by kind and key, each with the values it was built from."""

    def __init__(self, max_bytes: int = MAX_ROW_BYTES) -> None:
        self._max = max_bytes
        self._rows: OrderedDict[Hashable, tuple[tuple[Any, ...], bytes]] = OrderedDict()
        self._bytes = 0
        self._kinds: set[Hashable] = set()
        self.encoded = 0
        """How many rows were encoded so far."""

    def row(
        self, kind: Hashable, key: Hashable, parts: tuple[Any, ...], build: Callable[..., Any]
    ) -> bytes:
        """Return build(*parts), encoded. The parts are immutable, and `kind` identifies `build` and its options."""
        cache_key = (kind, key)
        known = self._rows.get(cache_key)
        if known is not None and all(map(_same, known[0], parts, strict=False)):
            return known[1]
        body = encode(build(*parts))
        self.encoded += 1
        self._kinds.add(kind)
        self._bytes += len(body) - (len(known[1]) if known is not None else 0)
        self._rows[cache_key] = (parts, body)
        while self._bytes > self._max:
            _, (_, oldest) = self._rows.popitem(last=False)
            self._bytes -= len(oldest)
        return body

    def forget(self, keys: Iterable[Hashable]) -> None:
        """Evict deleted objects by table key, so that they can be freed."""
        if not self._rows:
            return
        for key in keys:
            for kind in self._kinds:
                if (known := self._rows.pop((kind, key), None)) is not None:
                    self._bytes -= len(known[1])

    def clear(self) -> None:
        """Release all rows and their source objects."""
        self._rows.clear()
        self._bytes = 0


def _same(left: object, right: object) -> bool:
    return left is right


class Body(msgspec.Struct, frozen=True):
    """An encoded response and its next-page token."""

    body: bytes
    next_token: str = ""


class _Entry:
    """A response body, or a future for one that is being encoded."""

    __slots__ = ("body", "versions", "waiting")

    def __init__(self, versions: tuple[int, ...], waiting: asyncio.Future[Body | None]) -> None:
        self.versions = versions
        self.waiting = waiting
        self.body: Body | None = None


class SharedBodies:
    """Encoded responses by request. Concurrent identical requests share one encoding."""

    def __init__(self, max_bytes: int = MAX_BODY_BYTES) -> None:
        self._max = max_bytes
        self._entries: OrderedDict[Hashable, _Entry] = OrderedDict()
        self._bytes = 0

    async def get(
        self, key: Hashable, versions: tuple[int, ...], make: Callable[[], Awaitable[Body]]
    ) -> Body:
        """Return the body for `key` at these table indexes, calling `make` if it is not cached.

        Keying by index avoids keeping old tables in memory. If `make` fails, only its caller
        gets the error, and the other waiters retry.
        """
        while True:
            entry = self._entries.get(key)
            if entry is None or entry.versions != versions:
                return await self._build_body(key, versions, make)
            if entry.body is not None:
                self._entries.move_to_end(key)
                return entry.body
            await asyncio.wait({entry.waiting})
            shared = entry.waiting.result()
            if shared is not None:
                return shared

    async def _build_body(
        self, key: Hashable, versions: tuple[int, ...], make: Callable[[], Awaitable[Body]]
    ) -> Body:
        entry = _Entry(versions, asyncio.get_running_loop().create_future())
        self._remove(key)
        self._entries[key] = entry
        body = None
        try:
            body = await make()
        finally:
            if body is None and self._entries.get(key) is entry:
                del self._entries[key]
            entry.waiting.set_result(body)
        if self._entries.get(key) is entry:
            if len(body.body) > self._max // 2:
                # It would evict everything else.
                del self._entries[key]
            else:
                self._keep(entry, body)
        return body

    def _keep(self, entry: _Entry, body: Body) -> None:
        entry.body = body
        self._bytes += len(body.body)
        while self._bytes > self._max or len(self._entries) > MAX_BODIES:
            self._remove(next(iter(self._entries)))

    def _remove(self, key: Hashable) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None and entry.body is not None:
            self._bytes -= len(entry.body.body)
