"""Resolve host names in dedicated threads.

`getaddrinfo` cannot be canceled, and can block for half a minute if DNS servers are down. It must not tie up the event loop's
default threads, which are needed for scheduling and file I/O and which delay interpreter exit. Concurrent lookups of one name
share a thread.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import threading

KEPT_S = 10.0
"""An answer that comes after its caller has given up is still there for the next try."""
MAX_UNDER_WAY = 64

Addresses = list[tuple[int, tuple[str, int]]]
"""(address family, (address, port)), in the order in which they should be tried."""


class Lookups:
    """An agent's DNS lookups."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, int, bool], asyncio.Future[Addresses]] = {}

    def is_under_way(self, host: str, port: int) -> bool:
        """Whether a lookup for dialing this name has not ended yet."""
        found = self._known.get((host, port, False))
        return found is not None and not found.done()

    async def find(self, host: str, port: int, *, passive: bool = False) -> Addresses:
        """Return the addresses of a host. passive: to listen on, not to dial.

        Raises OSError (socket.gaierror is one) when there are none, or no thread can be had; ValueError (UnicodeError is one) for
        text that is no host name. It has no time limit: the caller sets one.
        """
        key = (host, port, passive)
        found = self._known.get(key)
        if found is None:
            found = self._start(key)
        # Shielded: others may wait for the same lookup, and nothing ends its thread anyway.
        return list(await asyncio.shield(found))

    def _start(self, key: tuple[str, int, bool]) -> asyncio.Future[Addresses]:
        if sum(not found.done() for found in self._known.values()) >= MAX_UNDER_WAY:
            raise OSError(errno.EAGAIN, "too many host names are being looked up")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Addresses] = loop.create_future()

        def finish(answer: Addresses | Exception) -> None:
            if isinstance(answer, Exception):
                self._known.pop(key, None)
                future.set_exception(answer)
                future.exception()  # nobody may be left who waits for it
            else:
                future.set_result(answer)
                loop.call_later(KEPT_S, self._known.pop, key, None)

        def look_up() -> None:
            answer = _answer(*key)
            try:
                loop.call_soon_threadsafe(finish, answer)
            except RuntimeError:
                return  # the event loop has already closed

        thread = threading.Thread(target=look_up, name=f"lookup {key[0]}", daemon=True)
        try:
            thread.start()
        except RuntimeError as cause:
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from cause
        self._known[key] = future
        return future


def _answer(host: str, port: int, passive: bool) -> Addresses | Exception:
    flags = socket.AI_PASSIVE if passive else 0
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    except Exception as error:  # noqa: BLE001 - whatever it is, those who wait must hear of it
        return error
    return [(int(row[0]), (str(row[4][0]), int(row[4][1]))) for row in found]
