"""Limit how many tasks resume per event loop iteration.

The event loop runs everything that is ready before it polls its sockets again. If one write woke ten thousand queries,
heartbeats and Raft would wait for all of them. With this limit, they wait for at most AT_ONCE.
"""

import asyncio
import collections
from collections.abc import AsyncIterator, Iterable

AT_ONCE = 32
IN_ONE_STEP = 100


class Turns:
    """Grants at most AT_ONCE turns per event loop iteration, in request order."""

    def __init__(self) -> None:
        self._waiting: collections.deque[asyncio.Future[None]] = collections.deque()
        self._granted = 0

    async def take(self) -> None:
        """Wait for a turn. Returns immediately if there is no backlog."""
        waiter = asyncio.get_running_loop().create_future()
        self.grant(waiter)
        await waiter

    def grant(self, turn: asyncio.Future[None]) -> None:
        """Complete a future when its turn comes. A canceled future does not use a turn."""
        if turn.done():
            return
        if self._granted >= AT_ONCE:
            self._waiting.append(turn)
            return
        if not self._granted:
            turn.get_loop().call_soon(self._next_iteration)
        self._granted += 1
        turn.set_result(None)

    def _next_iteration(self) -> None:
        self._granted = 0
        while self._waiting and self._granted < AT_ONCE:
            self.grant(self._waiting.popleft())


async def in_steps[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run after every IN_ONE_STEP."""
    for number, item in enumerate(items, 1):
        yield item
        if number % IN_ONE_STEP == 0:
            await asyncio.sleep(0)
