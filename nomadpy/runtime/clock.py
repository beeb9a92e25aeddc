"""The only module that reads the system clocks. Everything else takes a Clock."""

import time
from typing import Protocol


class Clock(Protocol):
    """A source of time. The simulator has its own implementation, with skew."""

    def now_ns(self) -> int:
        """Wall clock, nanoseconds since 1970 UTC; may jump."""
        ...

    def monotonic(self) -> float:
        """Seconds from an arbitrary start. Never decreases."""
        ...


class SystemClock:
    """The host's clocks."""

    # One write reads the clocks about twenty times, so there are no wrapper functions.
    now_ns = staticmethod(time.time_ns)
    monotonic = staticmethod(time.monotonic)
