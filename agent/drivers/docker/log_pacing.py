"""Decide when to let a container's log lines accumulate. Pure.

Docker sends each line separately, and waking up for one costs far more than handling it.
"""

PAUSE_S = 0.05
_BUSY_BATCHES = 10
_BUSY_WITHIN_NS = 200_000_000
_CAUGHT_UP_NS = 25_000_000


class LogPacer:
    """Pauses only a steady stream, so that a short task's exit is not delayed."""

    def __init__(self) -> None:
        self._streak = 0
        self._last_ns = 0

    def pause_s(self, newest_ns: int, now_ns: int) -> float:
        """Return how long to stop reading after a batch whose last line was logged at `newest_ns`."""
        is_busy = now_ns - self._last_ns < _BUSY_WITHIN_NS
        self._streak = self._streak + 1 if is_busy else 0
        self._last_ns = now_ns
        # A socket holds only a few hundred lines, so pauses during a backlog would let Docker rotate the rest away.
        has_caught_up = abs(now_ns - newest_ns) < _CAUGHT_UP_NS
        return PAUSE_S if has_caught_up and self._streak >= _BUSY_BATCHES else 0.0
