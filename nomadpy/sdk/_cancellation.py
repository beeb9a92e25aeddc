"""Deadlines, and interrupting the sleeps and socket reads of another thread."""

import contextlib
import math
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from datetime import timedelta

from nomadpy.runtime.clock import SystemClock
from nomadpy.sdk._constructors import nanoseconds


class Canceled(BaseException):
    """Unwinds a thread whose operation was canceled. Callers never see it."""


class CancelScope:
    """One operation. A thread joins it by setting CURRENT."""

    def __init__(self) -> None:
        self._canceled = threading.Event()
        self._interrupts: list[Callable[[], None]] = []

    def cancel(self) -> None:
        """Interrupt the operation, from any thread."""
        self._canceled.set()
        for interrupt in self._interrupts.copy():
            interrupt()

    def sleep(self, duration_s: float) -> None:
        """Sleep. Raises Canceled."""
        if self._canceled.wait(duration_s):
            raise Canceled

    @contextlib.contextmanager
    def on_cancel(self, interrupt: Callable[[], None]) -> Iterator[None]:
        """Call `interrupt` if the operation is canceled during the block."""
        self._interrupts.append(interrupt)
        try:
            self.sleep(0)
            yield
        finally:
            self._interrupts.remove(interrupt)


CURRENT: ContextVar[CancelScope] = ContextVar("nomadpy.sdk.scope")


def current_scope() -> CancelScope:
    """Return this thread's scope, or one that is never canceled."""
    return CURRENT.get(None) or CancelScope()


class Deadline:
    """A time limit that also runs while the machine is suspended, which stops the monotonic clock."""

    def __init__(self, timeout: timedelta | None) -> None:
        self.timeout = timeout
        self._timeout_s = math.inf if timeout is None else nanoseconds(timeout, "timeout") / 1e9
        self._started_s, self._started_ns = SystemClock.monotonic(), SystemClock.now_ns()
        self._pause_s = 0.05

    @property
    def remaining_s(self) -> float:
        """The time left, or 0."""
        wall_s = (SystemClock.now_ns() - self._started_ns) / 1e9
        return max(0.0, self._timeout_s - max(wall_s, SystemClock.monotonic() - self._started_s))

    def back_off(self) -> bool:
        """Sleep a little longer than last time, and return whether there is time for another attempt."""
        current_scope().sleep(min(self._pause_s, self.remaining_s))
        self._pause_s = min(self._pause_s * 1.5, 1.0)
        return self.remaining_s > 0
