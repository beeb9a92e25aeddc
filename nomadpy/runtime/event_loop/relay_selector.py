"""The service proxy's event loop, whose selector relays connection data directly.

asyncio's callback overhead is a few microseconds per event, about as much as a read. Relayed connections therefore
use handlers called directly from an outer `epoll` object, in which asyncio's own is one more descriptor.
"""

import asyncio
import select
import selectors
from collections.abc import Callable

READ = select.EPOLLIN
WRITE = select.EPOLLOUT
FAILED = select.EPOLLERR | select.EPOLLHUP
MAX_EVENTS = 256

Handler = Callable[[int], None]
"""Handles a file descriptor's events. It must call `attend` after scheduling work on asyncio."""


class RelaySelector(selectors.EpollSelector):
    """An asyncio selector that also dispatches directly to its own handlers."""

    def __init__(self, now: Callable[[], float]) -> None:
        """now: returns the event loop's time, in seconds."""
        super().__init__()
        self._now = now
        self._epoll = select.epoll()
        self._handlers: dict[int, Handler] = {}
        self._needs_attention = False
        self.handle(self.fileno(), READ, lambda _: self.attend())

    def handle(self, fd: int, events: int, handler: Handler) -> None:
        """Call `handler` for the events of a descriptor from now on."""
        self._handlers[fd] = handler
        self._epoll.register(fd, events)

    def change(self, fd: int, events: int) -> None:
        """Change the events that a registered descriptor waits for."""
        self._epoll.modify(fd, events)

    def drop(self, fd: int) -> None:
        """Unregister a descriptor, if it is registered. Call this before closing it."""
        if self._handlers.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def attend(self) -> None:
        """Let asyncio run before the next poll."""
        self._needs_attention = True

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Run handlers until asyncio has something to do."""
        handlers, poll, now = self._handlers, self._epoll.poll, self._now
        ends_s = 0.0 if timeout is None else now() + timeout
        self._needs_attention = False
        while events := poll(timeout, MAX_EVENTS):
            for fd, mask in events:
                if (handler := handlers.get(fd)) is not None:
                    handler(mask)
            if self._needs_attention or (timeout is not None and (timeout := ends_s - now()) <= 0):
                break
        return super().select(0)

    def close(self) -> None:
        super().close()
        self._handlers.clear()
        self._epoll.close()


def make_loop(now: Callable[[], float]) -> tuple[asyncio.AbstractEventLoop, RelaySelector]:
    """An event loop, and its selector for relayed connections. now: the monotonic clock."""
    selector = RelaySelector(now)
    return asyncio.SelectorEventLoop(selector), selector
