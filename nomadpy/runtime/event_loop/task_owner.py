"""Own the asyncio tasks of an object with `start` and `close` methods.

Prefer a TaskGroup where one fits. This is for listeners, pools and local streams, whose tasks come and go. Every task is named,
unexpected errors are logged, and `close` cancels them all.
"""

import asyncio
import functools
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from nomadpy.runtime import logs

log = logs.get(__name__)


class Tasks:
    """A set of tasks, kept in insertion order so that simulations are deterministic."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], None] = {}

    def __len__(self) -> int:
        return len(self._tasks)

    def start(self, work: Coroutine[Any, Any, Any], *, name: str) -> asyncio.Task[Any]:
        """Run `work` until it ends or `close` cancels it."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        return task

    async def close(self) -> None:
        """Cancel all tasks and wait for them to finish."""
        current = asyncio.current_task()
        waiting = [task for task in self._tasks if task is not current]
        for task in waiting:
            task.cancel()
        if waiting:
            await asyncio.wait(waiting)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("task failed", task=task.get_name(), error=f"{type(error).__name__}: {error}")


class OneForEach:
    """Repeats the same work for several addresses independently, so that a slow one does not delay the others."""

    def __init__(
        self,
        group: asyncio.TaskGroup,
        work: Callable[[str], Coroutine[Any, Any, None]],
        *,
        name: str,
    ) -> None:
        """The tasks belong to `group`, which fails if `work` raises."""
        self._group = group
        self._work = work
        self._name = name
        self._in_flight: dict[str, asyncio.Task[None]] = {}

    def start(self, addresses: Iterable[str]) -> None:
        """Start the work for each address that has none in progress."""
        for address in addresses:
            if address in self._in_flight:
                continue
            task = self._group.create_task(self._work(address), name=f"{self._name}-{address}")
            self._in_flight[address] = task
            task.add_done_callback(functools.partial(self._ended, address))

    def _ended(self, address: str, _: asyncio.Task[None]) -> None:
        del self._in_flight[address]
