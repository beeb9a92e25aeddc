"""Track when a task is frozen for a capture of its volumes, so that checks, commands and stops can allow for it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator


class TaskPause:
    """`count` is the number of pauses that have ended."""

    count = 0
    _current: tuple[Callable[[], None], asyncio.Event] | None = None

    @property
    def is_active(self) -> bool:
        """Whether the task may be frozen now."""
        return self._current is not None

    @contextlib.contextmanager
    def held(self, interrupt: Callable[[], None]) -> Iterator[None]:
        """Mark the task as paused. interrupt: thaws it early."""
        over = asyncio.Event()
        self._current = (interrupt, over)
        try:
            yield
        finally:
            self._current = None
            self.count += 1
            over.set()

    def interrupt(self) -> None:
        """End the pause, if there is one."""
        if self._current is not None:
            self._current[0]()

    async def until_over(self) -> None:
        """Wait until the task is not paused."""
        while self._current is not None:
            await self._current[1].wait()

    def deferred[T](self, start: Callable[[], AsyncIterator[T]]) -> AsyncIterator[T]:
        """Start a command after the pause, because container runtimes reject it until then."""

        async def later() -> AsyncIterator[T]:
            await self.until_over()
            async for item in start():
                yield item

        return later() if self.is_active else start()
