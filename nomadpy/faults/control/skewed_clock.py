"""An agent clock that a fault can skew. The host's clock is never changed."""

from nomadpy.runtime.clock import SystemClock


class SkewedClock(SystemClock):
    """The host's clocks with a wall clock offset. Monotonic time is unaffected, as with a real
    clock step.
    """

    offset_ns = 0
    skewed_readings = 0

    def now_ns(self) -> int:
        """Wall clock, Unix nanoseconds UTC."""
        if self.offset_ns:
            self.skewed_readings += 1
        return SystemClock.now_ns() + self.offset_ns
