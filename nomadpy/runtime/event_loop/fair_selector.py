"""An event loop that serves only a few sockets of each traffic class per iteration.

asyncio serves every ready socket before it runs timers or polls again, so a burst from ten thousand callers would delay Raft
and heartbeats. Each class has its own epoll object, which Linux drains round-robin (epoll_wait(2)). Sockets without a class are
never throttled.
"""

import asyncio
import contextlib
import enum
import select
import selectors
import socket
from collections.abc import Callable
from typing import Any

from nomadpy.runtime.clock import SystemClock


class TrafficClass(enum.Enum):
    """A class of sockets. The value is how many are served per iteration."""

    HANDSHAKES = 3
    """A step takes milliseconds. A handshake has up to three, and one may begin in each iteration (paced_socket.py)."""
    CLIENTS = 32
    """HTTP API connections. At least task_pacing.AT_ONCE, because that many queries wake per iteration and are reissued."""


class FairSelector(selectors.SelectSelector):
    """A selector for Linux. Its base class only keeps track of the keys."""

    def __init__(self) -> None:
        super().__init__()
        self._main = select.epoll()
        self._epolls = {traffic: select.epoll() for traffic in TrafficClass}
        self._classes = {epoll.fileno(): traffic for traffic, epoll in self._epolls.items()}
        for fd in self._classes:
            self._main.register(fd, select.EPOLLIN)
        self._assigned: dict[int, tuple[socket.socket, TrafficClass]] = {}
        self._registered: dict[int, select.epoll] = {}
        self.busy_since_s: float | None = None
        """When the current iteration began, or None while the loop waits for its sockets."""
        self.on_iteration: Callable[[float], None] | None = None
        """Receives the duration of each iteration in seconds."""

    def assign(self, connection: socket.socket, traffic: TrafficClass | None) -> None:
        """See the function `assign`."""
        if (fd := connection.fileno()) < 0:
            return
        if traffic is None:
            self._assigned.pop(fd, None)
        else:
            self._assigned[fd] = connection, traffic
        if fd in self._registered:
            key = self.unregister(fd)
            self.register(key.fileobj, key.events, key.data)

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = super().register(fileobj, events, data)
        epoll = self._main
        # The assigned socket may be closed, and its descriptor in use by another.
        if (assigned := self._assigned.get(key.fd)) and assigned[0].fileno() == key.fd:
            epoll = self._epolls[assigned[1]]
        mask = select.EPOLLIN if events & selectors.EVENT_READ else 0
        try:
            epoll.register(
                key.fd, mask | (select.EPOLLOUT if events & selectors.EVENT_WRITE else 0)
            )
        except OSError:
            super().unregister(fileobj)
            raise
        self._registered[key.fd] = epoll
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        key = super().unregister(fileobj)
        # The descriptor may be closed already.
        with contextlib.suppress(OSError):
            self._registered.pop(key.fd).unregister(key.fd)
        return key

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if (observer := self.on_iteration) and self.busy_since_s is not None:
            observer(SystemClock.monotonic() - self.busy_since_s)
        self.busy_since_s = None
        polled, throttled = [], []
        for event in self._main.poll(
            None if timeout is None else max(timeout, 0), len(self._registered) + len(self._epolls)
        ):
            if (traffic := self._classes.get(event[0])) is None:
                polled.append(event)
            else:
                throttled += self._epolls[traffic].poll(0, traffic.value)
        self.busy_since_s = SystemClock.monotonic()
        ready, keys = [], self.get_map()
        for fd, mask in polled + throttled:
            if (key := keys.get(fd)) is not None:
                # As in selectors.py, an error wakes both the reader and the writer.
                events = selectors.EVENT_READ if mask & ~select.EPOLLOUT else 0
                events |= selectors.EVENT_WRITE if mask & ~select.EPOLLIN else 0
                ready.append((key, events & key.events))
        return ready

    def close(self) -> None:
        super().close()
        for epoll in (self._main, *self._epolls.values()):
            epoll.close()


class FairLoop(asyncio.SelectorEventLoop):
    """An event loop that uses FairSelector."""

    def __init__(self, selector: FairSelector | None = None) -> None:
        self.selector = selector or FairSelector()
        super().__init__(self.selector)


def new_loop() -> asyncio.AbstractEventLoop:
    """Return a FairLoop, or asyncio's default loop on a system without epoll."""
    return FairLoop() if hasattr(select, "epoll") else asyncio.new_event_loop()


def assign(connection: socket.socket, traffic: TrafficClass | None) -> None:
    """Serve a socket in this class, or in none, until it is closed. Does nothing on other loops."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, FairLoop):
        loop.selector.assign(connection, traffic)
