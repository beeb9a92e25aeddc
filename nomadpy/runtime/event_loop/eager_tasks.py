"""Run coroutines eagerly, and fall back to a long-lived task only when one has to wait.

A read that is served from memory never waits, and creating a task for it would add about 20% to its cost. Python 3.12 has eager
tasks for this, but 3.11 does not. Both have the functions that set the current task
(https://docs.python.org/3/library/asyncio-extending.html).
"""

from __future__ import annotations

import asyncio
import types
from asyncio.tasks import _enter_task, _leave_task
from collections.abc import Coroutine, Generator
from typing import Any

Work = Coroutine[Any, Any, None]


class Eager:
    """Runs one coroutine at a time. Call `run` again only after the previous one has finished."""

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        self._loop = loop
        self._name = name
        self._task: asyncio.Task[None] | None = None
        self._next: asyncio.Future[None] | None = None
        # Work that has begun, and what it waits for.
        self._begun: tuple[Work, Any] | None = None
        self._ends = False

    def run(self, work: Work) -> None:
        """Begin now. Call it from a callback of the event loop, never from a task.

        `work` handles its errors; one that ends with CancelledError is the last.
        """
        task, ready = self._task, self._next
        if task is None or ready is None:
            self._task = self._loop.create_task(self._run(work), name=self._name)
            return
        _enter_task(self._loop, task)
        try:
            waits_for = work.send(None)
        except (StopIteration, asyncio.CancelledError):
            return
        finally:
            _leave_task(self._loop, task)
        self._begun = work, waits_for
        self._next = None
        ready.set_result(None)

    def cancel(self) -> None:
        """Stop permanently, canceling any work in progress."""
        self._ends = True
        if self._task is not None:
            self._task.cancel()
            self._task.add_done_callback(self._release)

    def _release(self, _task: asyncio.Task[None]) -> None:
        """A cancelled task holds the frames of its work, and so its owner: that cycle would wait for a collection."""
        self._task = self._next = None

    async def _run(self, first: Work) -> None:
        await first
        while not self._ends:
            self._next = self._loop.create_future()
            error: BaseException | None = None
            try:
                await self._next
            except asyncio.CancelledError as cancelled:
                if self._begun is None:
                    raise
                # Cancelled between the two: it concerns the work, which may have set itself a time limit.
                error = cancelled
            assert self._begun is not None
            (work, waits_for), self._begun = self._begun, None
            # The error's traceback will hold this frame, so the frame must not keep the error.
            rest, error = _rest(work, waits_for, error), None
            await rest


@types.coroutine
def _rest(work: Work, waits_for: Any, error: BaseException | None) -> Generator[Any, None, None]:
    """Await what is left of a coroutine that has begun. error: what to raise in it first."""
    try:
        while True:
            if error is None:
                try:
                    yield waits_for
                except BaseException as raised:  # noqa: BLE001 - the work gets it
                    error = raised
            if error is None:
                waits_for = work.send(None)
            else:
                waits_for = work.throw(error)
                error = None
    except StopIteration:
        return
    finally:
        # Its traceback holds this frame. With that cycle, a cancelled query would stay in memory.
        error = None
