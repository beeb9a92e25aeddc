"""A semaphore that serves its waiters round-robin by owner."""

import asyncio
import contextlib
import weakref
from collections.abc import AsyncIterator


class FairSlots:
    """Limits concurrency. One owner can use every slot, but its backlog delays another owner by only one turn."""

    def __init__(self, count: int) -> None:
        self._slots = asyncio.Semaphore(count)
        self._queues: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def slot(self, owner: str) -> AsyncIterator[None]:
        """Wait for a slot, and hold it."""
        # Only the first of an owner's waiters is in the semaphore's queue.
        async with self._queues.setdefault(owner, asyncio.Lock()):
            await self._slots.acquire()
        try:
            yield
        finally:
            self._slots.release()
