"""Order ready evaluations fairly across namespaces, and by priority and age within each.

Each namespace has a virtual clock that advances whenever one of its evaluations is dequeued. Higher namespace weights
and evaluation priorities advance it less. The namespace whose clock would be lowest goes next. An idle namespace
restarts at the current virtual time, so it can neither bank credit nor get stuck behind another namespace's backlog.

Pure. Source: start-time fair queueing (Goyal, Vin, Cheng, 1996); dominant shares (Ghodsi and others, NSDI 2011).
"""

import heapq
from collections.abc import Callable, Iterable

Entry = tuple[int, int, str]
"""The negated priority, the age (lower is older) and the evaluation ID."""

Cost = Callable[[str, int], float]
"""Maps a namespace and priority to how far one evaluation advances the namespace's clock."""

_MAX_CLOCKS = 10_000


def weighted(weights: dict[str, float], share: Callable[[str], float] | None = None) -> Cost:
    """Return the cost function for these namespace weights (1 by default).

    `share` returns a namespace's share of the cluster, from 0 to 1; twice the share gets half
    the turns. A turn has a cost even at share 0, or a namespace that cannot place anything
    would starve the others.
    """

    def cost(namespace: str, priority: int) -> float:
        paid = 1.0 if share is None else 0.01 + share(namespace)
        return paid / (weights.get(namespace, 1.0) * max(priority, 1))

    return cost


class FairQueue:
    """Ready evaluations by scheduler type and namespace. Without a cost function, order is by
    priority and age only.
    """

    def __init__(self, cost: Cost | None = None) -> None:
        self.cost = cost
        self._heaps: dict[str, dict[str, list[Entry]]] = {}  # kind -> namespace -> heap
        self._clocks: dict[str, float] = {}
        self._now = 0.0

    def __len__(self) -> int:
        return sum(len(heap) for queues in self._heaps.values() for heap in queues.values())

    def count(self, kind: str) -> int:
        """Return how many evaluations of one kind are queued."""
        return sum(map(len, self._heaps.get(kind, {}).values()))

    def push(self, kind: str, namespace: str, entry: Entry) -> None:
        """Add an evaluation."""
        if not any(queues.get(namespace) for queues in self._heaps.values()):
            if len(self._clocks) >= _MAX_CLOCKS:
                self._clocks = {n: at for n, at in self._clocks.items() if at > self._now}
            self._clocks[namespace] = max(self._clocks.get(namespace, 0.0), self._now)
        heapq.heappush(self._heaps.setdefault(kind, {}).setdefault(namespace, []), entry)

    def pop(self, kinds: Iterable[str]) -> str | None:
        """Remove the next evaluation of these kinds, and return its ID."""
        heads: dict[str, tuple[Entry, str]] = {}
        for kind in kinds:
            for namespace, heap in self._heaps.get(kind, {}).items():
                if namespace not in heads or heap[0] < heads[namespace][0]:
                    heads[namespace] = (heap[0], kind)
        if not heads:
            return None
        if self.cost is None:
            namespace = min(heads, key=lambda name: heads[name][0])
        else:
            finish_times = {
                name: self._clocks.get(name, self._now) + self.cost(name, -entry[0])
                for name, (entry, _) in heads.items()
            }
            namespace = min(heads, key=lambda name: (finish_times[name], heads[name][0]))
            self._now = max(self._now, self._clocks.get(namespace, self._now))
            self._clocks[namespace] = finish_times[namespace]
        (_, _, eval_id), kind = heads[namespace]
        heap = self._heaps[kind][namespace]
        heapq.heappop(heap)
        if not heap:
            del self._heaps[kind][namespace]
        return eval_id

    def discard(self, kind: str, namespace: str, eval_id: str) -> None:
        """Remove an evaluation if it is queued."""
        queues = self._heaps.get(kind, {})
        kept = [entry for entry in queues.get(namespace, ()) if entry[2] != eval_id]
        heapq.heapify(kept)
        if kept:
            queues[namespace] = kept
        else:
            queues.pop(namespace, None)

    def has(self, kinds: Iterable[str]) -> bool:
        """Whether `pop` would return something."""
        return any(self._heaps.get(kind) for kind in kinds)

    def clear(self) -> None:
        """Empty the queue."""
        self._heaps.clear()
        self._clocks.clear()
        self._now = 0.0
