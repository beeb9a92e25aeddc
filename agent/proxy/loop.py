"""An event loop whose selector relays connection data directly.

asyncio's callback overhead is a few microseconds per event, about as much as a read. Relayed connections therefore
use handlers called directly from `epoll`, and asyncio sees only the remaining events. `bench/README.md` compares
the two.
"""

from __future__ import annotations

import asyncio
import select
import selectors
from collections.abc import Callable, Mapping
from typing import Any

READ = select.EPOLLIN
WRITE = select.EPOLLOUT
FAILED = select.EPOLLERR | select.EPOLLHUP
MAX_EVENTS = 256

Handler = Callable[[int], None]
"""Handles a file descriptor's events. It must call `attend` after scheduling work on asyncio."""


class RelaySelector(selectors.BaseSelector):
    """An asyncio selector that also dispatches directly to its own handlers."""

    def __init__(self, now: Callable[[], float]) -> None:
        """now: seconds, as the loop's own clock."""
        self._now = now
        self._epoll = select.epoll()
        self._keys: dict[int, selectors.SelectorKey] = {}
        self._handlers: dict[int, Handler] = {}
        self._attend = False

    # -- relayed connections ----------------------------------------------------------------------

    def handle(self, fd: int, events: int, handler: Handler) -> None:
        """Call `handler` for the events of a descriptor from now on."""
        self._handlers[fd] = handler
        self._epoll.register(fd, events)

    def change(self, fd: int, events: int) -> None:
        """Wait for other events of a descriptor that has a handler."""
        self._epoll.modify(fd, events)

    def drop(self, fd: int) -> None:
        """Forget a descriptor, before it is closed. One without a handler is fine."""
        if self._handlers.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def attend(self) -> None:
        """Let asyncio run before anything else is waited for."""
        self._attend = True

    # -- asyncio's side ---------------------------------------------------------------------------

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        """See BaseSelector."""
        fd = _number(fileobj)
        if fd in self._keys:
            raise KeyError(f"{fileobj!r} is already registered")
        key = selectors.SelectorKey(fileobj, fd, events, data)
        self._epoll.register(fd, _mask(events))
        self._keys[fd] = key
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        """See BaseSelector."""
        key = self._keys.pop(_number(fileobj))
        try:
            self._epoll.unregister(key.fd)
        except OSError:
            # It was closed before.
            return key
        return key

    def get_key(self, fileobj: Any) -> selectors.SelectorKey:
        """See BaseSelector, which would not find a socket by its number."""
        return self._keys[_number(fileobj)]

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """See BaseSelector."""
        ready: list[tuple[selectors.SelectorKey, int]] = []
        handlers, keys, poll, now = self._handlers, self._keys, self._epoll.poll, self._now
        ends_s = 0.0 if timeout is None else now() + timeout
        self._attend = False
        while True:
            events = poll(timeout, MAX_EVENTS)
            for fd, mask in events:
                handler = handlers.get(fd)
                if handler is not None:
                    handler(mask)
                elif (key := keys.get(fd)) is not None:
                    ready.append((key, _events(mask) & key.events))
            if ready or not events or self._attend:
                return ready
            if timeout is not None:
                timeout = ends_s - now()
                if timeout <= 0:
                    return ready

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        """See BaseSelector."""
        return self._keys

    def close(self) -> None:
        """See BaseSelector."""
        self._keys.clear()
        self._handlers.clear()
        self._epoll.close()


def make_loop(now: Callable[[], float]) -> tuple[asyncio.AbstractEventLoop, RelaySelector]:
    """An event loop, and its selector for relayed connections. now: the monotonic clock."""
    selector = RelaySelector(now)
    return asyncio.SelectorEventLoop(selector), selector


def _number(fileobj: Any) -> int:
    return fileobj if isinstance(fileobj, int) else int(fileobj.fileno())


def _mask(events: int) -> int:
    return (READ if events & selectors.EVENT_READ else 0) | (
        WRITE if events & selectors.EVENT_WRITE else 0
    )


def _events(mask: int) -> int:
    # As in selectors.py: errors wake both sides.
    return (selectors.EVENT_WRITE if mask & ~READ else 0) | (
        selectors.EVENT_READ if mask & ~WRITE else 0
    )
