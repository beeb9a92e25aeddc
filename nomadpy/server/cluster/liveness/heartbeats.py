"""Track node liveness. Each heartbeat grants a TTL, and a node whose TTL expires is down.

TTL = max(min_ttl, nodes / heartbeats_per_second), plus random jitter of up to the same length
to spread out heartbeats. A new leader does not know the last heartbeats, so it gives each node
the failover TTL, which the failure detector can cut short.
"""

import asyncio
import heapq
from collections.abc import Awaitable, Callable

from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.settings import ServerSettings

Expired = Callable[[list[str]], Awaitable[None]]
_POSTPONE_S = 2.0
EXPIRED_AT_ONCE = 100
OUTDATED_AT_ONCE = 500
"""Each heartbeat leaves a stale deadline in the heap, so there can be a long run of them."""


class Heartbeats:
    """The leader's heartbeat timers, one per node. `run` reports nodes as their timers expire."""

    def __init__(
        self, settings: ServerSettings, expired: Expired, *, clock: Clock, entropy: Entropy
    ) -> None:
        self._settings = settings
        self._expired = expired
        self._clock = clock
        self._entropy = entropy
        self._deadline: dict[str, float] = {}
        self._inherited: set[str] = set()
        self._postponed_since: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self._changed = asyncio.Event()

    def restore(self, node_ids: list[str]) -> None:
        """Start with these nodes alive for the failover TTL."""
        self._deadline.clear()
        self._postponed_since.clear()
        self._heap.clear()
        self._inherited = set(node_ids)
        for node_id in node_ids:
            self._set(node_id, self._settings.heartbeat_failover_ttl_s)

    def reset(self, node_id: str) -> float:
        """Record a heartbeat, and return the node's TTL in seconds."""
        self._inherited.discard(node_id)
        self._postponed_since.pop(node_id, None)
        base = self._shortest_ttl_s(node_id)
        ttl = base + self._entropy.uniform(0.0, base)
        self._set(node_id, ttl + self._settings.heartbeat_grace_s)
        return ttl

    def postpone(self, node_id: str, limit_s: float) -> bool:
        """Report an expired node again shortly. Returns False once it has had `limit_s` of this without a heartbeat."""
        now = self._clock.monotonic()
        if now - self._postponed_since.setdefault(node_id, now) >= limit_s:
            return False
        self._set(node_id, _POSTPONE_S)
        return True

    def end_failover_ttl(self, node_id: str, silent_s: float) -> None:
        """Expire a node that has sent no heartbeat since the election, once a normal TTL would have."""
        overdue = silent_s >= self._shortest_ttl_s(node_id) + self._settings.heartbeat_grace_s
        if overdue and node_id in self._inherited and self.is_alive(node_id):
            self._inherited.discard(node_id)
            self._set(node_id, 0.0)

    def _shortest_ttl_s(self, node_id: str) -> float:
        nodes = len(self._deadline) + (node_id not in self._deadline)
        return max(self._settings.heartbeat_min_ttl_s, nodes / self._settings.heartbeats_per_second)

    def forget(self, node_id: str) -> None:
        """Remove a down or deleted node's timer, until its next heartbeat."""
        self._deadline.pop(node_id, None)
        self._postponed_since.pop(node_id, None)

    def is_alive(self, node_id: str) -> bool:
        """Whether the node's TTL is unexpired."""
        return node_id in self._deadline

    def late(self) -> int:
        """The number of nodes that are overdue but still within their grace period."""
        limit = self._clock.monotonic() + self._settings.heartbeat_grace_s
        return sum(deadline < limit for deadline in self._deadline.values())

    def __len__(self) -> int:
        return len(self._deadline)

    async def run(self) -> None:
        """Report expired nodes in batches, until canceled."""
        while True:
            now = self._clock.monotonic()
            due: list[str] = []
            outdated = 0
            while self._heap and len(due) < EXPIRED_AT_ONCE and outdated < OUTDATED_AT_ONCE:
                deadline, node_id = self._heap[0]
                current = self._deadline.get(node_id)
                if current != deadline:
                    # Renewed or removed since. A renewed deadline has its own entry.
                    heapq.heappop(self._heap)
                    outdated += 1
                    continue
                if deadline > now:
                    break
                heapq.heappop(self._heap)
                del self._deadline[node_id]
                due.append(node_id)
            if due:
                await self._expired(due)
                continue
            if outdated == OUTDATED_AT_ONCE:
                await asyncio.sleep(0)
                continue
            self._changed.clear()
            wait = self._heap[0][0] - now if self._heap else None
            await wait_at_most(self._changed, wait)

    def _set(self, node_id: str, seconds: float) -> None:
        deadline = self._clock.monotonic() + seconds
        self._deadline[node_id] = deadline
        first = not self._heap or deadline < self._heap[0][0]
        heapq.heappush(self._heap, (deadline, node_id))
        if first:
            self._changed.set()
