"""A monotonic clock that pauses while the event loop is blocked.

Server timeouts detect silence: missing node heartbeats, follower responses or leader messages.
While the event loop is blocked, those messages sit in socket buffers. This clock excludes that
time, so the server's own stall never marks a node down or makes a leader step down.

Do not use it where safety depends on accurate time. Raft confirms reads with messages, not
clocks.
"""

import math
from collections.abc import Callable

from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.ticks import next_tick

TICK_S = 0.1
_TICK_WITHOUT_PEERS_S = 0.5
"""Up to one tick of a stall goes unnoticed. Only Raft has timeouts that need the shorter tick."""
TOLERATED_S = 0.05
"""Ticks are often slightly late, which does not count as a stall."""


class LoopClock:
    """Wraps a clock, and matches it until `run` starts."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._expected_s = math.inf
        self._stalled_s = 0.0

    @property
    def source(self) -> Clock:
        """The clock that this one wraps."""
        return self._clock

    def now_ns(self) -> int:
        """Wall clock, nanoseconds since 1970 UTC; stalls count."""
        return self._clock.now_ns()

    def monotonic(self) -> float:
        """Seconds from an arbitrary start, excluding stalls. Never decreases."""
        now_s = self._clock.monotonic()
        return (now_s if now_s < self._expected_s else self._expected_s) - self._stalled_s

    async def run(self, has_peers: Callable[[], bool] = lambda: True) -> None:
        """Measure stalls until canceled."""
        try:
            while True:
                tick_s = TICK_S if has_peers() else _TICK_WITHOUT_PEERS_S
                self._expected_s = self._clock.monotonic() + tick_s + TOLERATED_S
                await next_tick(tick_s)
                self._stalled_s += max(0.0, self._clock.monotonic() - self._expected_s)
        finally:
            self._stalled_s += max(0.0, self._clock.monotonic() - self._expected_s)
            self._expected_s = math.inf
