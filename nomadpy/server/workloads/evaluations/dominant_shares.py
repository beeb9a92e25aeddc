"""Compute each owner's dominant share: its largest share of the cluster's CPU, memory or disk.

Shares are updated from the change feed. They are used only with `fair_share { mode = "dominant"
}` or when frameworks are registered.
"""

from collections.abc import Callable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.frameworks.framework import Size
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.capacity.fit import Amount, capacity, usage
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS


class Shares[K]:
    """Resource totals for each owner's live allocations, and for all nodes."""

    def __init__(self, owner_of: Callable[[Allocation], K]) -> None:
        self._owner_of = owner_of
        self._used: dict[K, list[int]] = {}
        self._capacity = [0, 0, 0]

    def restore(self, snapshot: Snapshot) -> None:
        """Rebuild the totals from a snapshot."""
        self._used.clear()
        self._capacity = [0, 0, 0]
        for node in snapshot.nodes():
            self._node(node, 1)
        # Most allocations share their resources with others, so those are counted first and added up once.
        grouped: dict[tuple[K, int], list[Allocation]] = {}
        for _, alloc in snapshot.tables[ALLOCS.name].items():  # noqa: PERF102 - a table is no dict
            if not terminal(alloc):
                grouped.setdefault(
                    (self._owner_of(alloc), id(alloc.allocated_resources)), []
                ).append(alloc)
        for (owner, _), allocs in grouped.items():
            self._add(owner, usage(allocs[0]), len(allocs))

    def note(self, changes: ChangeSet) -> None:
        """Apply one log entry's changes."""
        for change in changes.changes:
            if change.table == "allocs":
                self._alloc(change.before, -1)
                self._alloc(change.after, 1)
            elif change.table == "nodes":
                self._node(change.before, -1)
                self._node(change.after, 1)

    def dominant(self, owner: K) -> float:
        """Return the largest share that the owner has of any resource, 0 to 1."""
        used = self._used.get(owner)
        if used is None:
            return 0.0
        shares = [
            amount / total for amount, total in zip(used, self._capacity, strict=True) if total > 0
        ]
        return min(1.0, max(shares, default=0.0))

    def total(self) -> Size:
        """The total resources of the nodes that are not down."""
        return Size(*self._capacity)

    def used(self) -> dict[K, Size]:
        """The resources of each owner's live allocations."""
        return {owner: Size(*amounts) for owner, amounts in self._used.items()}

    def _alloc(self, alloc: Allocation | None, delta: int) -> None:
        if alloc is None or terminal(alloc):
            return
        self._add(self._owner_of(alloc), usage(alloc), delta)

    def _add(self, owner: K, amount: Amount, by: int) -> None:
        used = self._used.setdefault(owner, [0, 0, 0])
        for dimension, value in enumerate((amount.cpu, amount.memory_mb, amount.disk_mb)):
            used[dimension] += by * value
        if not any(used):
            del self._used[owner]

    def _node(self, node: Node | None, by: int) -> None:
        if node is None or node.status == "down":
            return
        node_capacity = capacity(node)
        for dimension, value in enumerate(
            (node_capacity.cpu, node_capacity.memory_mb, node_capacity.disk_mb)
        ):
            self._capacity[dimension] += by * value
