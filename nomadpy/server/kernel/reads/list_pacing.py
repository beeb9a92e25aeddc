"""Limit all in-progress lists to a shared budget of a few milliseconds per event loop iteration.

Each list step is short, but one write can wake a hundred lists, and a request takes several
iterations. If every list ran a step in every iteration, the request would take seconds.
"""

import asyncio
import collections
from collections.abc import Awaitable, Callable, Iterator

from nomadpy.runtime.clock import Clock

SHARE_S = 0.005
"""The time budget per event loop iteration. No new step starts once it is spent."""

Work = Callable[[], None]
Steps = Iterator[Work | None]
"""Each value is a pause. A function has to be run off the event loop before the next step."""

_Waiting = tuple[Steps, "asyncio.Future[Work | None]"]


class Pace:
    """Interleaves the steps of many lists. First steps have priority, because most pages need only
    one.
    """

    def __init__(self, clock: Clock, run_beside: Callable[[Work], Awaitable[None]]) -> None:
        self._clock = clock
        self._run_in_thread = run_beside
        self._new: collections.deque[_Waiting] = collections.deque()
        self._in_progress: collections.deque[_Waiting] = collections.deque()
        self._spent_s = 0.0
        self._is_due = False

    async def finish(self, steps: Steps) -> None:
        """Run all steps, propagating exceptions from them and from `run_beside`."""
        while True:
            stopped: asyncio.Future[Work | None] = asyncio.get_running_loop().create_future()
            if self._spent_s < SHARE_S:
                self._step(steps, stopped)
            else:
                self._new.append((steps, stopped))
            self._schedule_iteration()
            work = await stopped
            if work is None:
                return
            await self._run_in_thread(work)

    def _schedule_iteration(self) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._next_iteration)

    def _next_iteration(self) -> None:
        self._is_due, self._spent_s = False, 0.0
        for waiting, count in (
            (self._new, len(self._new)),
            (self._in_progress, len(self._in_progress)),
        ):
            # Each queue gets at least one step, so that a stream of new lists cannot stop the others.
            for _ in range(count):
                self._step(*waiting.popleft())
                if self._spent_s >= SHARE_S:
                    break
        if self._new or self._in_progress or self._spent_s:
            self._schedule_iteration()

    def _step(self, steps: Steps, stopped: asyncio.Future[Work | None]) -> None:
        if stopped.cancelled():
            return
        started_s = self._clock.monotonic()
        try:
            work = next(steps)
        except StopIteration:
            stopped.set_result(None)
        except Exception as error:  # noqa: BLE001 - the request that waits gets it
            stopped.set_exception(error)
        else:
            if work is None:
                self._in_progress.append((steps, stopped))
            else:
                stopped.set_result(work)
        self._spent_s += self._clock.monotonic() - started_s
