"""Run slow computations off the event loop, with limited concurrency.

Job plans, explanations, simulations, slow filters and rebalancing only read a snapshot, so they
can run in threads. Because of the GIL, each one slows down the event loop and the scheduler. At
most AT_ONCE run and MAX_WAITING are queued; further requests are rejected.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from nomadpy.runtime.errors import DefiniteError

RunBlocking = Callable[..., Awaitable[Any]]
"""Runs a function off the event loop. The simulator runs it inline."""

AT_ONCE = 2
"""Two, so that a short plan does not wait for a long simulation."""
MAX_WAITING = 32


class LongWork:
    """The work queue and its consumers. `do` returns only while `run` is running."""

    def __init__(self, run_blocking: RunBlocking) -> None:
        """run_blocking: runs a function off the event loop; the simulator runs it inline."""
        self._run_blocking = run_blocking
        self._queue: asyncio.Queue[tuple[Callable[[], Any], asyncio.Future[Any]]] = asyncio.Queue(
            MAX_WAITING
        )

    async def run(self) -> None:
        """Serve the queue until canceled."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(AT_ONCE):
                tasks.create_task(self._serve(), name=f"long-work-{number}")

    async def do[T](self, work: Callable[[], T]) -> T:
        """Run `work` and return its result, or raise its exception.

        `work` must read only immutable values. Canceling the caller dequeues it, but work that
        has started keeps its slot until it finishes, because a thread cannot be stopped. Raises
        DefiniteError with status 429 if the queue is full.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        try:
            self._queue.put_nowait((work, future))
        except asyncio.QueueFull:
            raise DefiniteError(
                f"this server already has {MAX_WAITING} plans, explanations, simulations and "
                "slow filters queued; try again later",
                status=429,
            ) from None
        return await future

    async def _serve(self) -> None:
        while True:
            work, future = await self._queue.get()
            if future.cancelled():
                continue
            try:
                result = await self._run_blocking(work)
            except Exception as error:  # noqa: BLE001 - the caller gets it, and the next work is done
                if not future.done():
                    future.set_exception(error)
            else:
                if not future.done():
                    future.set_result(result)
