"""Cache node rankings for identical requests. Each node is infeasible, out of capacity, or ordered by score.

Jobs with the same requirements, affinities, and resource request share one ranking. It persists between passes, and
only nodes whose usage changed are reranked. group_placer.py adds the scores that depend on a job's own allocations
(anti-affinity, distinct_*, and spread).

This uses plain Python because NumPy columns would speed up only the first ranking for a new kind of request (see
bench/README.md). Switching to columns would affect only `NodeRanking`.
"""

from collections.abc import Callable

import msgspec

from nomadpy.models.jobs.constraint import Affinity
from nomadpy.scheduler.capacity.devices import WHOLE, devices_full
from nomadpy.scheduler.placement import gpu_aware
from nomadpy.scheduler.placement.feasibility import Feasibility, Requirements, affinity_score
from nomadpy.scheduler.placement.gpu_aware import PerDevice
from nomadpy.scheduler.placement.node_partition import OUTSIDE, Lane
from nomadpy.scheduler.placement.node_table import NodeRow, NodeView
from nomadpy.scheduler.placement.outside_load import Appetite, weigh
from nomadpy.scheduler.placement.ranking import PACK_SCORES, pack_score, with_devices
from nomadpy.scheduler.placement.rejections import Refusals
from nomadpy.scheduler.placement.resource_request import GroupAsk, NodeUse
from nomadpy.scheduler.placement.score_order import Order

NodeScore = Callable[[NodeUse], float]
"""Maps a node and its usage to a score from 0 to 1."""


class Wanted(msgspec.Struct, frozen=True):
    """Everything that a node's rank depends on, other than the node itself."""

    requirements: Requirements
    affinities: tuple[Affinity, ...]
    algorithm: str
    ask: GroupAsk
    per_device: PerDevice | None = None
    """Typical CPU and memory per device, if the algorithm uses it."""
    lane: Lane | None = None
    appetite: Appetite | None = None
    """This is None if unreserved load does not affect the scores."""

    @property
    def score_in_lane(self) -> NodeScore:
        """The same as `score`, but almost 0 for nodes outside the lane."""
        score, lane = self.score, self.lane
        if lane is None:
            return score
        return lambda use: score(use) * lane.weight(use.node.id)

    @property
    def score(self) -> NodeScore:
        """Return the algorithm's function that scores a node after one more allocation."""
        if self.per_device is not None:
            return _gpu_aware(self.ask, self.per_device)
        pack, ask = PACK_SCORES.get(self.algorithm, pack_score), self.ask
        milli = sum(request.count * request.milli for request in ask.devices)

        def score(use: NodeUse) -> float:
            allocatable, amount = use.have, ask.amount(use.have)
            packing = pack(
                use.cpu + amount.cpu,
                use.memory_mb + amount.memory_mb,
                allocatable.cpu,
                allocatable.memory_mb,
            )
            if not allocatable.devices:
                return packing
            return with_devices(
                packing, devices_full(allocatable.devices, use.devices, milli), pack
            )

        return score

    def key(self) -> bytes:
        """Return a cache key that is equal for groups with the same ranking."""
        return msgspec.msgpack.encode(
            (
                self.requirements,
                self.affinities,
                self.algorithm,
                self.ask.signature,
                self.per_device,
                self.lane,
                self.appetite,
            )
        )


def _gpu_aware(ask: GroupAsk, per_device: PerDevice) -> NodeScore:
    devices = sum(request.count * request.milli for request in ask.devices) / WHOLE

    def score(use: NodeUse) -> float:
        allocatable, amount = use.have, ask.amount(use.have)
        count = sum(len(group.keys) for group in allocatable.devices)
        node = gpu_aware.Node(
            allocatable.cpu,
            allocatable.memory_mb,
            count,
            allocatable.cpu - use.cpu,
            allocatable.memory_mb - use.memory_mb,
            max(0.0, count - sum(use.devices.values()) / WHOLE),
        )
        return gpu_aware.score(node, amount.cpu, amount.memory_mb, devices, per_device)

    return score


class Able:
    """The feasible nodes in a view and their affinity scores, neither of which depends on usage.

    Immutable, so groups that differ only in their resource requests share one instance.
    """

    def __init__(self, view: NodeView, wanted: Wanted) -> None:
        self.feasibility = Feasibility(wanted.requirements)
        self.filtered = Refusals()
        self.affinity: dict[int, float] = {}
        self.feasible: list[int] = []
        for position, row in enumerate(view.rows):
            problem = self.feasibility.problem(row.node)
            if problem:
                self.filtered.add(position, row.node, problem)
                continue
            self.feasible.append(position)
            if wanted.affinities:
                self.affinity[position] = affinity_score(wanted.affinities, row.node)


class NodeRanking:
    """The ranking of a view's nodes.

    filtered: infeasible nodes. exhausted: nodes that are out of capacity. order: the rest.
    """

    def __init__(self, view: NodeView, wanted: Wanted, able: Able) -> None:
        # The view holds its rankings. A reference back would keep both until a scan of the whole heap.
        self._rows, self._log = view.rows, view.log
        self._packing = wanted.score_in_lane
        self._ask, self._appetite = wanted.ask, wanted.appetite
        self.feasibility, self.filtered = able.feasibility, able.filtered
        self.affinity, self.feasible = able.affinity, able.feasible
        self.exhausted = Refusals()
        self._read = len(view.log)
        rows, shortage_of = view.rows, wanted.ask.shortage
        packing_only = not (self.affinity or wanted.ask.prefers_devices or wanted.appetite)
        scores: list[tuple[int, float]] = []
        for position in self.feasible:
            row = rows[position]
            shortage = shortage_of(row)
            if shortage:
                self.exhausted.add(position, row.node, shortage)
            else:
                scores.append(
                    (position, self._packing(row) if packing_only else self._score(position, row))
                )
        self.order = Order(scores)

    def catch_up(self) -> None:
        """Rerank the nodes whose usage changed."""
        log = self._log
        if self._read == len(log):
            return
        for position in set(log[self._read :]):
            if self.filtered.reason(position):
                continue
            row = self._rows[position]
            if self._exhausted(position, row):
                self.order.discard(position)
            else:
                self.order.put(position, self._score(position, row))
        self._read = len(log)

    def lane_has(self, count: int) -> bool:
        """Return whether this many nodes in the lane have capacity. They sort first."""
        keys = self.order.keys
        return 0 < count <= len(keys) and -keys[count - 1][0] > OUTSIDE

    def _exhausted(self, position: int, row: NodeRow) -> bool:
        shortage = self._ask.shortage(row)
        if shortage:
            self.exhausted.add(position, row.node, shortage)
        else:
            self.exhausted.discard(position, row.node)
        return bool(shortage)

    def _score(self, position: int, row: NodeRow) -> float:
        """Packing, averaged with the affinities where there are any."""
        score, penalty = self._packing(row), 0.0
        if self._appetite:
            score, penalty = weigh(score, row, self._ask.amount(row.have), self._appetite)
        affinity = self.affinity.get(position, 0.0)
        devices = self._ask.device_affinity(row) if self._ask.prefers_devices else 0.0
        if not affinity and not devices:
            return score + penalty
        return (score + affinity + devices) / (1 + bool(affinity) + bool(devices)) + penalty


def _feasible_nodes(view: NodeView, required: Wanted) -> Able:
    key = msgspec.msgpack.encode((required.requirements, required.affinities))
    cached = view.ranking(key)
    if not isinstance(cached, Able):
        cached = Able(view, required)
        view.keep(key, cached)
    return cached


def node_ranking(view: NodeView, wanted: Wanted) -> NodeRanking:
    """Return the current ranking, cached or new."""
    key = wanted.key()
    cached = view.ranking(key)
    if not isinstance(cached, NodeRanking):
        cached = NodeRanking(view, wanted, _feasible_nodes(view, wanted))
        view.keep(key, cached)
    cached.catch_up()
    return cached
