"""Score a cluster against a rebalancing goal, from 0 to 1, as allocations move.

The search and its report use the same score, and every move raises it, so repeated rebalancing always ends.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

from nomadpy.models.nodes.node import pressure_of
from nomadpy.models.nodes.outside_load import Load, outside_load_of
from nomadpy.models.nodes.overuse import total_of
from nomadpy.scheduler.capacity.fit import Amount
from nomadpy.scheduler.placement.node_table import NodeRow

PRESSURE_SHARE = 0.05
"""The share of a resource to move off a node that reports it as nearly full. It is the default `pressure.relief`."""


class Balance(Protocol):
    """A score that follows the changes to a set of nodes."""

    def score(self) -> float:
        """Return the current score."""
        ...

    def add(self, row: NodeRow, amount: Amount, by: int) -> None:
        """Add an allocation to a node (by=1) or remove one (by=-1). The row itself is not changed."""
        ...

    def urgency(self, row: NodeRow) -> float:
        """Return a value that is highest for the node to move allocations from first."""
        ...


class Utilization:
    """The scores of `pack` and `spread`, each averaged over CPU and memory.

    For `pack`, it is the utilization of the node that the average allocated unit is on. For `spread`, it is Jain's
    fairness index of the nodes' utilization, weighted by their capacity. Both follow from the sum of used²/capacity.
    """

    def __init__(self, rows: Iterable[NodeRow], *, is_packing: bool, counts_outside: bool) -> None:
        self._is_packing = is_packing
        self._used: dict[str, list[int]] = {}
        self._capacity, self._total, self._squares = [0, 0], [0, 0], [0.0, 0.0]
        for row in rows:
            outside = (row.have.unreserved if counts_outside else None) or Load()
            self._used[row.node.id] = [0, 0]
            self._capacity[0] += max(0, row.have.cpu)
            self._capacity[1] += max(0, row.have.memory_mb)
            self.add(row, Amount(row.cpu + outside.cpu, row.memory_mb + outside.memory), 1)

    def score(self) -> float:
        """See Balance."""
        scores = []
        for capacity, total, squares in zip(
            self._capacity, self._total, self._squares, strict=True
        ):
            if total <= 0:
                scores.append(1.0)
            else:
                scores.append(
                    squares / total if self._is_packing else total**2 / capacity / squares
                )
        return sum(scores) / len(scores)

    def add(self, row: NodeRow, amount: Amount, by: int) -> None:
        """See Balance."""
        used = self._used[row.node.id]
        changes = ((amount.cpu, row.have.cpu), (amount.memory_mb, row.have.memory_mb))
        for index, (size, capacity) in enumerate(changes):
            if capacity > 0:
                before = used[index]
                used[index] += by * size
                self._total[index] += by * size
                self._squares[index] += (used[index] ** 2 - before**2) / capacity

    def urgency(self, row: NodeRow) -> float:
        """See Balance."""
        cpu, memory_mb = self._used[row.node.id]
        load = cpu / max(row.have.cpu, 1) + memory_mb / max(row.have.memory_mb, 1)
        return -load if self._is_packing else load


class Relief:
    """The score of `relieve`: 1 minus the average share of a node that must move to end its pressure."""

    def __init__(self, rows: Sequence[NodeRow], *, counts_outside: bool) -> None:
        self._excess = {row.node.id: _excess(row, counts_outside=counts_outside) for row in rows}
        self._shares = {row.node.id: self._share(row) for row in rows}
        self._total = sum(self._shares.values())

    def score(self) -> float:
        """See Balance."""
        return 1 - self._total / max(len(self._excess), 1)

    def add(self, row: NodeRow, amount: Amount, by: int) -> None:
        """See Balance. A node without pressure stays so, because no move may overload its target."""
        node_id = row.node.id
        sizes = (amount.cpu, amount.memory_mb, amount.disk_mb)
        for index, excess in self._excess[node_id].items():
            self._excess[node_id][index] = excess + by * sizes[index]
        before, self._shares[node_id] = self._shares[node_id], self._share(row)
        self._total += self._shares[node_id] - before

    def urgency(self, row: NodeRow) -> float:
        """See Balance. It is 0 for a node without pressure."""
        return self._shares[row.node.id]

    def _share(self, row: NodeRow) -> float:
        capacity = (row.have.cpu, row.have.memory_mb, row.have.disk_mb)
        shares = (
            max(0, excess) / max(capacity[index], excess, 1)
            for index, excess in self._excess[row.node.id].items()
        )
        return sum(shares) / len(capacity)


def _excess(row: NodeRow, *, counts_outside: bool) -> dict[int, int]:
    """Return the usage that must leave a node, by the index of each affected resource in Load."""
    outside = (outside_load_of(row.node) if counts_outside else None) or Load()
    overuse = row.have.overuse.values() if counts_outside else ()
    used = total_of([Load(row.cpu, row.memory_mb, row.disk_mb), *overuse])
    capacity = Load(row.have.cpu, row.have.memory_mb, row.have.disk_mb)
    excesses = {}
    for index, name in enumerate(Load._fields):
        excess = used[index] + outside[index] - capacity[index]
        if name in pressure_of(row.node):
            excess = max(excess, round(PRESSURE_SHARE * capacity[index]))
        if excess > 0:
            excesses[index] = min(excess, used[index])
    return excesses
