"""Detect nodes whose plans are rejected repeatedly, which indicates that the servers' view of them
is wrong.

Pure: `now` is an argument. The behavior matches Nomad's plan rejection tracker, including its
limit on how many nodes are marked ineligible.
"""

import collections

REASON = "Node marked as ineligible for scheduling due to multiple plan rejections"
SUBSYSTEM = "Scheduler"
MAX_NODES = 50_000

# A server bug would affect every node, and must not make the whole cluster ineligible.
_BURST = 10
_REFILL_S = 360.0


class Rejections:
    """Counts rejections per node within a time window. A threshold of 0 disables tracking."""

    def __init__(self, *, threshold: int, window_s: float) -> None:
        self._threshold = threshold
        self._window_s = window_s
        self._times: dict[str, collections.deque[float]] = {}
        self._allowed = float(_BURST)
        self._refilled = 0.0

    def add(self, node_id: str, *, now: float) -> bool:
        """Count one rejection. Return True if the node should now be marked ineligible."""
        if not self._threshold:
            return False
        times = self._times.get(node_id)
        if times is None:
            if len(self._times) >= MAX_NODES:
                self._drop_old(now)
            times = self._times[node_id] = collections.deque(maxlen=self._threshold)
        times.append(now)
        if len(times) < self._threshold or times[0] < now - self._window_s:
            return False
        self._allowed = min(_BURST, self._allowed + (now - self._refilled) / _REFILL_S)
        self._refilled = now
        if self._allowed < 1:
            return False
        self._allowed -= 1
        del self._times[node_id]
        return True

    def score(self, node_id: str, *, now: float) -> int:
        """The number of rejections for the node within the window."""
        return sum(at >= now - self._window_s for at in self._times.get(node_id, ()))

    def _drop_old(self, now: float) -> None:
        self._times = {
            node_id: times
            for node_id, times in self._times.items()
            if times[-1] >= now - self._window_s
        }
