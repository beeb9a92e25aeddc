"""Resolve host names in dedicated threads.

`getaddrinfo` cannot be canceled, and can block for half a minute if DNS servers are down. It must not tie up the event loop's
default threads, which are needed for scheduling and file I/O and which delay interpreter exit. Concurrent lookups of one name
share a thread.
"""

import asyncio
import errno
import os
import socket
import threading

KEPT_S = 10.0
"""How long a result is cached, so that a caller that timed out can use it on a retry."""
MAX_UNDER_WAY = 64

Addresses = list[tuple[int, tuple[str, int]]]
"""(address family, (address, port)), in the order in which they should be tried."""


class Lookups:
    """An agent's DNS lookups."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, int, bool], asyncio.Future[Addresses]] = {}

    def is_under_way(self, host: str, port: int) -> bool:
        """Whether a lookup for dialing this name is in progress."""
        lookup = self._known.get((host, port, False))
        return lookup is not None and not lookup.done()

    async def find(self, host: str, port: int, *, passive: bool = False) -> Addresses:
        """Return a host's addresses. passive: for listening instead of dialing. The caller must set a timeout.

        Raises OSError (including socket.gaierror) if there are no addresses or no thread is available, or ValueError
        (including UnicodeError) for an invalid host name.
        """
        key = (host, port, passive)
        lookup = self._known.get(key)
        if lookup is None:
            lookup = self._start(key)
        # Shielded, because others may share the lookup, and its thread cannot be stopped anyway.
        return list(await asyncio.shield(lookup))

    def _start(self, key: tuple[str, int, bool]) -> asyncio.Future[Addresses]:
        if sum(not lookup.done() for lookup in self._known.values()) >= MAX_UNDER_WAY:
            raise OSError(errno.EAGAIN, "too many host names are being looked up")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Addresses] = loop.create_future()

        def finish(addresses: Addresses | Exception) -> None:
            if isinstance(addresses, Exception):
                self._known.pop(key, None)
                future.set_exception(addresses)
                future.exception()  # there may be no waiters left
            else:
                future.set_result(addresses)
                loop.call_later(KEPT_S, self._known.pop, key, None)

        def look_up() -> None:
            result = _resolve(*key)
            try:
                loop.call_soon_threadsafe(finish, result)
            except RuntimeError:
                return  # the event loop has already closed

        thread = threading.Thread(target=look_up, name=f"lookup {key[0]}", daemon=True)
        try:
            thread.start()
        except RuntimeError as cause:
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from cause
        self._known[key] = future
        return future


def _resolve(host: str, port: int, passive: bool) -> Addresses | Exception:
    flags = socket.AI_PASSIVE if passive else 0
    try:
        records = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    except Exception as error:  # noqa: BLE001 - every error must reach the waiters
        return error
    return [(int(row[0]), (str(row[4][0]), int(row[4][1]))) for row in records]
