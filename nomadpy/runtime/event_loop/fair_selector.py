"""An event loop that serves only a few sockets per lane in each iteration.

asyncio serves every ready socket before it runs timers or polls again, so a burst from ten thousand callers would delay Raft
and heartbeats. Each lane has its own epoll object, which Linux drains round-robin (epoll_wait(2)). Sockets without a lane are
never throttled.
"""

from __future__ import annotations

import asyncio
import enum
import select
import selectors
import socket
from collections.abc import Callable
from concurrent.futures import Executor
from typing import TypeVar, TypeVarTuple

_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")


class Lane(enum.Enum):
    """A class of sockets. The value is how many are served per iteration."""

    HANDSHAKES = 3
    """A step takes milliseconds. A handshake has up to three, and one may begin in each iteration (paced_socket.py)."""
    CLIENTS = 32
    """Connections to the HTTP API. At least turns.AT_ONCE: that many queries wake in one iteration and ask again."""


class _Epolls:
    """Presents a main epoll object and those of the lanes as a single `select.epoll`."""

    def __init__(self) -> None:
        self._main = select.epoll()
        self._lanes = {lane: select.epoll() for lane in Lane}
        self._by_number = {epoll.fileno(): lane for lane, epoll in self._lanes.items()}
        for number in self._by_number:
            self._main.register(number, select.EPOLLIN)
        self._holders: dict[int, select.epoll] = {}
        self.assigned: dict[int, tuple[socket.socket, Lane]] = {}

    def register(self, number: int, mask: int) -> None:
        holder = self._main
        if number in self.assigned:
            connection, lane = self.assigned[number]
            # That socket may be closed, and its number in use by another.
            if connection.fileno() == number:
                holder = self._lanes[lane]
        holder.register(number, mask)
        self._holders[number] = holder

    def modify(self, number: int, mask: int) -> None:
        self._holders[number].modify(number, mask)

    def unregister(self, number: int) -> None:
        self._holders.pop(number).unregister(number)

    def poll(self, timeout_s: float, most: int) -> list[tuple[int, int]]:
        ready, later = [], []
        for event in self._main.poll(timeout_s, most + len(self._lanes)):
            if (lane := self._by_number.get(event[0])) is None:
                ready.append(event)
            else:
                later += self._lanes[lane].poll(0, lane.value)
        return ready + later

    def close(self) -> None:
        for epoll in (self._main, *self._lanes.values()):
            epoll.close()


class LanesSelector(selectors.DefaultSelector):
    """A Linux-only selector. It relies on two private names of `selectors.EpollSelector`."""

    _selector_cls = _Epolls
    _selector: _Epolls

    def assign(self, connection: socket.socket, lane: Lane | None) -> None:
        """See the function `assign`."""
        number = connection.fileno()
        if number < 0:
            return
        if lane is None:
            self._selector.assigned.pop(number, None)
        else:
            self._selector.assigned[number] = connection, lane
        if number in self.get_map():
            key = self.unregister(number)
            self.register(key.fileobj, key.events, key.data)


class LanesLoop(asyncio.SelectorEventLoop):
    """An event loop that uses LanesSelector."""

    def __init__(self, selector: LanesSelector | None = None) -> None:
        self.lanes = selector or LanesSelector()
        super().__init__(self.lanes)

    def run_in_executor(
        self, executor: Executor | None, func: Callable[[*_Ts], _T], *args: *_Ts
    ) -> asyncio.Future[_T]:
        return super().run_in_executor(executor, _without_stop_iteration, lambda: func(*args))


def _without_stop_iteration(function: Callable[[], _T]) -> _T:
    """Python 3.11 cannot store a StopIteration in a future, which then never completes: its caller would wait forever."""
    try:
        return function()
    except StopIteration as cause:
        raise RuntimeError("a function in a thread raised StopIteration") from cause


def new_loop() -> asyncio.AbstractEventLoop:
    """A loop with lanes; asyncio's own on a system without epoll."""
    return LanesLoop() if hasattr(select, "epoll") else asyncio.new_event_loop()


def assign(connection: socket.socket, lane: Lane | None) -> None:
    """Serve a socket in this lane, or in none, until it is closed. Does nothing on a loop without lanes."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, LanesLoop):
        loop.lanes.assign(connection, lane)
