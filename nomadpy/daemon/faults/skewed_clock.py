"""The clock of an agent, which a fault can set wrong. The machine's clock is never changed."""

from __future__ import annotations

from nomadpy.clock import SystemClock


class SkewedClock(SystemClock):
    """The machine's clocks, with an offset on the wall clock. Monotonic time stays right, as after a real step."""

    offset_ns = 0

    def now_ns(self) -> int:
        """Wall clock, nanoseconds since 1970 UTC."""
        return super().now_ns() + self.offset_ns
