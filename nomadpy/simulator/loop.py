"""An event loop with virtual time, and the clocks that run on it.

The loop also removes asyncio's one source of nondeterminism: tasks are kept in sets ordered by memory address, so here a task's
hash is its sequence number.
"""

import asyncio
import contextlib
import contextvars
import itertools
import selectors
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

START_NS = 1_700_000_000_000_000_000
"""The wall clock at virtual second 0."""
_START_MONOTONIC_S = 1000.0
PROCESS: contextvars.ContextVar[str] = contextvars.ContextVar("process")
"""The host whose agent the current task belongs to."""


@contextlib.contextmanager
def process_of(host: str) -> Iterator[None]:
    """Attribute the tasks that the block starts, and their descendants, to the host's agent."""
    token = PROCESS.set(host)
    try:
        yield
    finally:
        PROCESS.reset(token)


class DeadlockError(Exception):
    """Every task is waiting, and no timer is scheduled."""


class _JumpSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise DeadlockError("no timer is scheduled, and no task can continue")
        if timeout > 0:
            self.now += timeout
        return []


class _NumberedTask(asyncio.Task[Any]):
    def __init__(self, work: Any, *, loop: VirtualLoop, **options: Any) -> None:
        self._number = next(loop.task_numbers)
        super().__init__(work, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number

    def __eq__(self, other: object) -> bool:
        return self is other


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose `time()` stands still while tasks run, and jumps to the next timer when they all wait.

    It has no sockets, processes or threads, so waiting for one raises DeadlockError.
    """

    def __init__(self) -> None:
        self._jump = _JumpSelector()
        self.task_numbers = itertools.count(1)
        super().__init__(self._jump)
        self.set_task_factory(_make_task)

    def time(self) -> float:
        """Virtual seconds since the loop was created."""
        return self._jump.now


def _make_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    assert isinstance(loop, VirtualLoop)
    return _NumberedTask(work, loop=loop, **options)


class SimClock:
    """A host's clocks on virtual time.

    `skew_ns` offsets the wall clock and can change at any time. `rate` is the monotonic clock's speed relative to the loop.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, *, skew_ns: int = 0, rate: float = 1.0
    ) -> None:
        self.skew_ns = skew_ns
        self._loop = loop
        self._rate = rate

    def now_ns(self) -> int:
        """Wall clock, nanoseconds since 1970 UTC."""
        return START_NS + round(self._loop.time() * 1e9) + self.skew_ns

    def monotonic(self) -> float:
        """Seconds from an arbitrary start. Never decreases."""
        return _START_MONOTONIC_S + self._loop.time() * self._rate


def run[T](main: Callable[[], Coroutine[Any, Any, T]], loop: type[VirtualLoop] = VirtualLoop) -> T:
    """Run `main()` on a new virtual loop, and cancel any tasks that it leaves running."""
    with asyncio.Runner(loop_factory=loop) as runner:
        return runner.run(main())
