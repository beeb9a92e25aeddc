"""Merge the batches of several nodes into one sequence in time order. Pure."""

import bisect
import itertools
from operator import itemgetter

from nomadpy.models.calls.job_logs import LogBatch


class Merge:
    """Holds each node's records until no other node can have earlier ones.

    A node that has caught up no longer holds others back, so followed logs are passed on as they arrive.
    """

    def __init__(self) -> None:
        self._behind: dict[str, int] = {}
        self._waiting: dict[str, tuple[list[int], list[bytes]]] = {}

    @property
    def is_caught_up(self) -> bool:
        """Whether every expected node has sent its existing logs, and they have been taken."""
        return not self._behind and not self._waiting

    def expect(self, node_id: str) -> None:
        """Hold back records until this node has reported."""
        self._behind[node_id] = 0

    def release(self, node_id: str) -> None:
        """Stop waiting for a node that has finished or failed."""
        self._behind.pop(node_id, None)

    def put(self, node_id: str, batch: LogBatch) -> None:
        """Add a node's next batch. Its previous one must have been taken."""
        # A node's clock can be set back. Its records keep their order regardless.
        times = list(itertools.accumulate(batch.times, max))
        if times:
            self._waiting[node_id] = times, batch.records
        if batch.caught_up:
            self.release(node_id)
        elif node_id in self._behind:
            self._behind[node_id] = max(self._behind[node_id], batch.through_ns, *times[-1:])

    def holds(self, node_id: str) -> bool:
        """Whether some of the node's records have not been taken."""
        return node_id in self._waiting

    def holding(self) -> list[str]:
        """Return the nodes with records that have not been taken."""
        return list(self._waiting)

    def take(self) -> list[bytes]:
        """Remove and return the records that are ready."""
        if not self._waiting:
            return []
        through_ns = min(self._behind.values(), default=None)
        ready: list[tuple[int, bytes]] = []
        for node_id, (times, records) in list(self._waiting.items()):
            count = len(times) if through_ns is None else bisect.bisect_right(times, through_ns)
            if count == len(times):
                del self._waiting[node_id]
            elif count:
                self._waiting[node_id] = times[count:], records[count:]
            ready += zip(times[:count], records[:count], strict=True)
        ready.sort(key=itemgetter(0))
        return [record for _, record in ready]
