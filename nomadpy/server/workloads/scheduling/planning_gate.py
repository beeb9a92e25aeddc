"""A FIFO readers-writer lock that lets workers plan either concurrently or exclusively."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class PlanningGate:
    """The lock that a worker holds for one round, from taking its snapshot until its plans are
    applied.

    `sharing` counts the concurrent rounds. `helping` holds the IDs of the followers that are
    expected to take evaluations.
    """

    def __init__(self) -> None:
        self.sharing = 0
        self.helping: set[str] = set()
        self._entry = asyncio.Lock()
        self._left = asyncio.Event()

    @asynccontextmanager
    async def shared(self) -> AsyncIterator[None]:
        """A round whose plans may conflict with those of other workers."""
        async with self._entry:
            self.sharing += 1
        try:
            yield
        finally:
            self.sharing -= 1
            self._left.set()

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        """A round during which no other worker plans."""
        async with self._entry:
            while self.sharing:
                self._left.clear()
                await self._left.wait()
            yield
