"""Choose the lower-priority allocations to preempt for a new allocation, minimizing harm.

Given feasible nodes that lack capacity (from group_placer.py) and their allocations, this returns a node and the
allocations to evict. The set is minimal, and no other node would cause less harm. settings.py decides whether
preemption is allowed; service.py, system.py, and plan_applier.py record it.

Harm is computed as in Nomad's scores: the highest evicted priority, plus the sum of all evicted priorities divided
by that highest one. A placement may therefore use a node that scores lower than the one Nomad would choose. Ties go
first to sets that respect each group's `migrate` limit and spare the healthy instances of a degraded group,
then to those that free the least surplus.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from itertools import combinations, groupby

import msgspec

from nomadpy.models.allocations.allocation import Allocation, NodeScoreMeta
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.scheduler.capacity.fit import Amount, usage
from nomadpy.scheduler.placement.cluster import Cluster, NodeState
from nomadpy.scheduler.placement.group_placer import Choice, GroupPlacer
from nomadpy.scheduler.placement.ranking import PREEMPTION, combine
from nomadpy.scheduler.placement.survivors import Survivors

PRIORITY_GAP = 10
"""How much lower the priority of an allocation must be for it to be evicted."""

_FEW = 24
"""With at most this many candidates on a node, pairs and Nomad's published algorithm are also tried."""
_TOP_SCORES = 5
# When totals are not enough (static ports, devices), a trial costs as much as a placement, so try only this many
# nodes.
_TRIED_NODES = 256
_RATE, _ORIGIN = 0.0048, 2048.0


class Candidate(msgspec.Struct, frozen=True):
    """An allocation that can be preempted.

    group: its namespace, job, and group. parallel: how many of that group can be evicted at a time.
    is_survivor: it is healthy, and another instance of its group is not.
    """

    alloc: Allocation
    priority: int
    amount: Amount
    group: tuple[str, str, str]
    parallel: int
    is_survivor: bool = False


class Harm(msgspec.Struct, frozen=True, order=True):
    """The cost of evicting a set; lower is better.

    `surplus` is the excess capacity freed, as a fraction of what is needed.
    """

    net_priority: float
    beyond_parallel: int
    surplus: float


def may_evict(job: Job, alloc: Allocation) -> bool:
    """Whether `job` can preempt an allocation, which must belong to another job with a much lower priority."""
    if alloc.job is None or (alloc.namespace, alloc.job_id) == (job.namespace, job.id):
        return False
    return alloc.job.priority + PRIORITY_GAP <= job.priority


def candidates(job: Job, allocs: Iterable[Allocation]) -> list[Candidate]:
    """Return the preemptible allocations, lowest priority first."""
    preemptible = [
        Candidate(
            alloc,
            alloc.job.priority if alloc.job else 0,
            usage(alloc),
            (alloc.namespace, alloc.job_id, alloc.task_group),
            _parallel(alloc),
        )
        for alloc in allocs
        if may_evict(job, alloc)
    ]
    return sorted(
        preemptible,
        key=lambda candidate: (
            candidate.priority,
            candidate.alloc.create_index,
            candidate.alloc.id,
        ),
    )


def net_priority(evicted: Sequence[Candidate]) -> float:
    """Return the highest priority plus the sum of all priorities divided by it, or 0 for an empty set."""
    highest = max((candidate.priority for candidate in evicted), default=0)
    return highest + sum(candidate.priority for candidate in evicted) / highest if highest else 0.0


def preemption_score(net: float) -> float:
    """Return the preemption component of a node's score, which starts near 1 and falls as the harm grows."""
    return 1.0 / (1.0 + math.exp(_RATE * (net - _ORIGIN)))


def harm(evicted: Sequence[Candidate], need: Amount, gone: dict[tuple[str, str, str], int]) -> Harm:
    """Return the harm of a set. gone: how many of each group the pass has evicted already."""
    groups: dict[tuple[str, str, str], int] = {}
    excess = 0
    for candidate in evicted:
        count = groups[candidate.group] = (
            groups.get(candidate.group, gone.get(candidate.group, 0)) + 1
        )
        excess += count > candidate.parallel or candidate.is_survivor
    surplus = 0.0
    for freed, requested in (
        (sum(candidate.amount.cpu for candidate in evicted), need.cpu),
        (sum(candidate.amount.memory_mb for candidate in evicted), need.memory_mb),
        (sum(candidate.amount.disk_mb for candidate in evicted), need.disk_mb),
    ):
        surplus += (freed - requested) / max(requested, 1) if requested else freed / 1e9
    return Harm(net_priority(evicted), excess, surplus)


def least_harm(
    among: Sequence[Candidate],
    need: Amount,
    enough: Callable[[Sequence[Candidate]], bool],
    gone: dict[tuple[str, str, str], int],
) -> list[Candidate] | None:
    """Return a minimal set that frees enough capacity, or None if even all candidates are not enough.

    among: sorted by ascending priority. enough: whether a set frees enough; it must be monotonic.
    """
    if not among or not enough(among):
        return None
    best: tuple[Harm, list[Candidate]] | None = None
    for cut in _tiers(among):
        pool = list(among[:cut])
        if best is not None and best[0].net_priority <= pool[-1].priority + 1:
            # Any set that includes this priority does at least this much harm.
            break
        if not enough(pool):
            continue
        for victims in _sets(pool, need, enough):
            cost = harm(victims, need, gone)
            if best is None or cost < best[0]:
                best = (cost, victims)
    return best[1] if best else None


def _tiers(pool: Sequence[Candidate]) -> list[int]:
    """Return the lengths of the prefixes that end at a priority boundary."""
    return [
        number
        for number in range(1, len(pool) + 1)
        if number == len(pool) or pool[number].priority > pool[number - 1].priority
    ]


def _sets(
    pool: list[Candidate], need: Amount, is_sufficient: Callable[[Sequence[Candidate]], bool]
) -> Iterable[list[Candidate]]:
    """Yield minimal sets that free enough capacity: singletons, pairs, and a few greedy sets."""
    single = [[candidate] for candidate in pool if is_sufficient([candidate])]
    yield from single
    if len(pool) <= _FEW:
        singleton_ids = {singleton[0].alloc.id for singleton in single}
        rest = [candidate for candidate in pool if candidate.alloc.id not in singleton_ids]
        yield from (list(pair) for pair in combinations(rest, 2) if is_sufficient(pair))
    # Lowest priority first, then closest in size.
    victims: list[Candidate] = []
    for candidate in sorted(
        pool, key=lambda candidate: (candidate.priority, _distance(candidate.amount, need))
    ):
        victims.append(candidate)
        if is_sufficient(victims):
            break
    yield _pruned(victims, is_sufficient)
    yield _pruned(pool, is_sufficient)
    if len(pool) > _FEW:
        return
    # Also try the set that Nomad's published algorithm picks, so that the result is never worse.
    victims = _closest_to_shortfall(pool, need, is_sufficient)
    yield _pruned(victims, is_sufficient)
    kept: list[Candidate] = []
    for candidate in sorted(victims, key=lambda candidate: -_distance(candidate.amount, need)):
        kept.append(candidate)
        if is_sufficient(kept):
            break
    yield _pruned(kept, is_sufficient)


def _closest_to_shortfall(
    pool: Sequence[Candidate], need: Amount, is_sufficient: Callable[[Sequence[Candidate]], bool]
) -> list[Candidate]:
    """Pick the lowest priority first and, within it, the candidate closest in size to the remaining shortfall."""
    victims: list[Candidate] = []
    missing = need
    for _, tier in groupby(pool, key=lambda candidate: candidate.priority):
        rest = list(tier)
        while rest and not is_sufficient(victims):
            nearest = min(rest, key=lambda candidate: _distance(candidate.amount, missing))
            rest.remove(nearest)
            victims.append(nearest)
            missing = Amount(
                max(0, missing.cpu - nearest.amount.cpu),
                max(0, missing.memory_mb - nearest.amount.memory_mb),
                max(0, missing.disk_mb - nearest.amount.disk_mb),
            )
    return victims


def _pruned(
    victims: Sequence[Candidate], is_sufficient: Callable[[Sequence[Candidate]], bool]
) -> list[Candidate]:
    """Drop unnecessary victims, highest priority first."""
    kept = sorted(
        victims,
        key=lambda candidate: (
            -candidate.priority,
            candidate.amount.cpu + candidate.amount.memory_mb,
            candidate.alloc.id,
        ),
    )
    for candidate in list(kept):
        rest = [other for other in kept if other is not candidate]
        if rest and is_sufficient(rest):
            kept = rest
    return kept


def _distance(amount: Amount, need: Amount) -> float:
    """Return the distance between an allocation's size and the shortfall."""
    parts = (
        (amount.cpu, need.cpu),
        (amount.memory_mb, need.memory_mb),
        (amount.disk_mb, need.disk_mb),
    )
    return math.sqrt(
        sum(((requested - freed) / requested) ** 2 for freed, requested in parts if requested)
    )


def _parallel(alloc: Allocation) -> int:
    group = find_group(alloc.job, alloc.task_group) if alloc.job else None
    migrate = group.migrate if group else None
    return migrate.max_parallel if migrate and migrate.max_parallel > 0 else 1_000_000


class _Offer(msgspec.Struct, frozen=True):
    evicted: list[Candidate]
    need: Amount
    scores: dict[str, float]


class Preemptor:
    """Frees capacity for one group by preempting other allocations. Like its placer, it belongs to one pass."""

    def __init__(self, cluster: Cluster, job: Job, placer: GroupPlacer) -> None:
        self._cluster = cluster
        self._job = job
        self._placer = placer
        self._offers: dict[int, _Offer | None] = {}
        self._read = len(cluster.log)
        self._evicted_per_group: dict[tuple[str, str, str], int] = {}
        self._survivors = Survivors(cluster.snapshot)

    def choose(self, state: NodeState | None = None) -> Choice | None:
        """Return a choice whose victims are already removed from the cluster, or None. state: consider only this node."""
        for change in self._cluster.log[self._read :]:
            self._offers.pop(change.place, None)
        self._read = len(self._cluster.log)
        indexes = self._placer.without_room()
        if state is not None:
            indexes = [position for position in indexes if position == state.index]
        offers = self._ranked_offers(indexes)
        for position, offer in offers:
            choice = self._evict(self._cluster.state(position), offer, offers)
            if choice is not None:
                return choice
        return None

    def possible(self) -> bool:
        """Whether preemption would free enough capacity on any node."""
        return bool(self._ranked_offers(self._placer.without_room()))

    def _ranked_offers(self, indexes: list[int]) -> list[tuple[int, _Offer]]:
        """Return these nodes' offers, best first."""
        offers: list[tuple[int, _Offer]] = []
        tried = 0
        for position in indexes:
            if position not in self._offers:
                if tried >= _TRIED_NODES:
                    continue
                self._offers[position], expensive = self._offer(self._cluster.state(position))
                tried += expensive
            offer = self._offers[position]
            if offer is not None:
                offers.append((position, offer))
        offers.sort(
            key=lambda entry: (
                harm(entry[1].evicted, entry[1].need, self._evicted_per_group),
                -combine(entry[1].scores),
                entry[0],
            )
        )
        return offers

    def _offer(self, state: NodeState) -> tuple[_Offer | None, bool]:
        """Return what a node would evict, and whether finding that out took many trials."""
        pool = [
            msgspec.structs.replace(row, is_survivor=True) if row.alloc in self._survivors else row
            for row in candidates(self._job, state.wanted())
        ]
        if not pool:
            return None, False
        need, one_too_many = self._placer.lacks(state)

        def sums(taken: Sequence[Candidate]) -> bool:
            return bool(taken or not one_too_many) and (
                sum(candidate.amount.cpu for candidate in taken) >= need.cpu
                and sum(candidate.amount.memory_mb for candidate in taken) >= need.memory_mb
                and sum(candidate.amount.disk_mb for candidate in taken) >= need.disk_mb
            )

        def held(taken: Sequence[Candidate]) -> bool:
            return sums(taken) and self._trial(state, taken) is not None

        if not sums(pool):
            return None, False
        expensive = False
        victims = least_harm(pool, need, sums, self._evicted_per_group)
        scores = self._trial(state, victims) if victims else None
        if victims is None or scores is None:
            # Something other than totals is in the way: a port, a core, or a device.
            expensive = True
            victims = least_harm(pool, need, held, self._evicted_per_group)
            scores = self._trial(state, victims) if victims else None
        elif len(victims) == 1 and self._trial(state, []) is not None:
            return None, expensive
        if victims is None or scores is None:
            return None, expensive
        reported = {**scores, PREEMPTION: preemption_score(net_priority(victims))}
        return _Offer(victims, need, reported), expensive

    def _trial(self, state: NodeState, without: Sequence[Candidate]) -> dict[str, float] | None:
        """Score the node without some of its allocations, or return None if the new one does not fit. Has no side effects."""
        for candidate in without:
            state.leave(candidate.alloc, candidate.amount)
            state.give_way(candidate.alloc, candidate.amount)
        try:
            return self._placer.trial(state)
        finally:
            for candidate in without:
                state.stay(candidate.alloc, candidate.amount)
            state.forget_ports()

    def _evict(
        self, state: NodeState, offer: _Offer, offers: list[tuple[int, _Offer]]
    ) -> Choice | None:
        for candidate in offer.evicted:
            self._cluster.evict(state, candidate.alloc)
            self._evicted_per_group[candidate.group] = (
                self._evicted_per_group.get(candidate.group, 0) + 1
            )
        reported = [
            NodeScoreMeta(
                node_id=self._cluster.state(position).node.id,
                scores=other.scores,
                norm_score=combine(other.scores),
            )
            for position, other in offers[:_TOP_SCORES]
        ]
        choice = self._placer.take(state, reported)
        assert choice is not None, "what was tried holds"
        return msgspec.structs.replace(
            choice, evicted=tuple(candidate.alloc for candidate in offer.evicted)
        )
