"""Every eviction is needed, allowed and no more costly than the alternatives."""

import math
from collections.abc import Sequence
from itertools import combinations

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.scheduler.capacity.fit import Amount, allocs_fit
from nomadpy.scheduler.placement.preemption import (
    PRIORITY_GAP,
    Candidate,
    harm,
    least_harm,
    net_priority,
)
from tests.support.scheduler.preemption_world import make_world, sized
from tests.support.scheduler.scheduling_world import static_port

amounts = st.builds(
    Amount,
    cpu=st.integers(1, 20).map(lambda n: n * 100),
    memory_mb=st.integers(1, 20).map(lambda n: n * 64),
    disk_mb=st.integers(0, 3).map(lambda n: n * 100),
)
needs = st.builds(
    Amount,
    cpu=st.integers(0, 40).map(lambda n: n * 100),
    memory_mb=st.integers(0, 40).map(lambda n: n * 64),
    disk_mb=st.integers(0, 6).map(lambda n: n * 100),
)


@st.composite
def pools(draw: st.DrawFn, largest: int = 10) -> list[Candidate]:
    drawn = draw(
        st.lists(
            st.tuples(st.integers(1, 6).map(lambda n: n * 10), amounts, st.integers(0, 3)),
            max_size=largest,
        )
    )
    pool = [
        Candidate(
            Allocation(id=f"alloc-{number:02}"), priority, amount, ("default", f"j{job}", "g"), 2
        )
        for number, (priority, amount, job) in enumerate(drawn)
    ]
    return sorted(pool, key=lambda candidate: candidate.priority)


def frees_enough(evicted: Sequence[Candidate], need: Amount) -> bool:
    return (
        sum(candidate.amount.cpu for candidate in evicted) >= need.cpu
        and sum(candidate.amount.memory_mb for candidate in evicted) >= need.memory_mb
        and sum(candidate.amount.disk_mb for candidate in evicted) >= need.disk_mb
    )


def reference(pool: list[Candidate], need: Amount) -> list[Candidate] | None:
    """The published algorithm: by priority, pick the closest in size to the shortfall, then drop unneeded victims."""
    rest, evicted = list(pool), []
    missing = need
    for priority in sorted({candidate.priority for candidate in pool}):
        tier = [candidate for candidate in rest if candidate.priority == priority]
        while tier and not frees_enough(evicted, need):
            nearest = min(tier, key=lambda candidate: distance(candidate.amount, missing))
            tier.remove(nearest)
            evicted.append(nearest)
            missing = Amount(
                max(0, missing.cpu - nearest.amount.cpu),
                max(0, missing.memory_mb - nearest.amount.memory_mb),
                max(0, missing.disk_mb - nearest.amount.disk_mb),
            )
    if not frees_enough(evicted, need):
        return None
    kept: list[Candidate] = []
    for candidate in sorted(evicted, key=lambda candidate: -distance(candidate.amount, need)):
        kept.append(candidate)
        if frees_enough(kept, need):
            break
    return kept


def distance(amount: Amount, need: Amount) -> float:
    parts = (
        (amount.cpu, need.cpu),
        (amount.memory_mb, need.memory_mb),
        (amount.disk_mb, need.disk_mb),
    )
    return math.sqrt(
        sum(
            ((requested - available) / requested) ** 2
            for available, requested in parts
            if requested
        )
    )


@pytest.mark.slow
@given(pool=pools(), need=needs)
def test_minimal_victim_set_is_found_whenever_one_exists(
    pool: list[Candidate], need: Amount
) -> None:
    victims = least_harm(
        pool, need, lambda evicted: bool(evicted) and frees_enough(evicted, need), {}
    )
    assert (victims is None) == (not pool or not frees_enough(pool, need))
    for victim in victims or ():
        rest = [other for other in victims if other is not victim]
        assert not rest or not frees_enough(rest, need)


@given(pool=pools(), need=needs)
def test_cost_never_exceeds_the_published_algorithm(pool: list[Candidate], need: Amount) -> None:
    victims = least_harm(
        pool, need, lambda evicted: bool(evicted) and frees_enough(evicted, need), {}
    )
    other = reference(pool, need)
    if victims is not None and other:
        assert net_priority(victims) <= net_priority(other) + 1e-9


@given(pool=pools(largest=6), need=needs)
@settings(max_examples=60)
def test_small_pool_has_no_better_set_of_at_most_two(pool: list[Candidate], need: Amount) -> None:
    victims = least_harm(
        pool, need, lambda evicted: bool(evicted) and frees_enough(evicted, need), {}
    )
    small = [
        list(taken)
        for size in (1, 2)
        for taken in combinations(pool, size)
        if frees_enough(taken, need)
    ]
    if small:
        minimum = min(harm(taken, need, {}) for taken in small)
        assert victims is not None
        assert harm(victims, need, {}).net_priority <= minimum.net_priority + 1e-9


jobs = st.lists(
    st.tuples(
        st.sampled_from(["service", "batch", "system", "sysbatch"]),
        st.integers(1, 9).map(lambda n: n * 10),
        st.integers(2, 16).map(lambda n: n * 200),
        st.integers(2, 16).map(lambda n: n * 400),
        st.integers(1, 4),
        st.booleans(),
    ),
    min_size=1,
    max_size=8,
)


# The fourth placement evicts a large allocation, which makes three small evictions unnecessary.
_UNNECESSARY_EVICTIONS = [
    *[("service", 10, 400, 800, 1, False)] * 3,
    ("service", 20, 400, 5200, 1, False),
    ("service", 30, 400, 800, 4, False),
]


@pytest.mark.slow
@given(requested=jobs, nodes=st.integers(1, 4))
@example(requested=_UNNECESSARY_EVICTIONS, nodes=1)
@settings(max_examples=80, deadline=None)
def test_every_victim_is_necessary_and_has_much_lower_priority(
    requested: list[tuple[str, int, int, int, int, bool]], nodes: int
) -> None:
    world = make_world(*(f"n{number}" for number in range(nodes)))
    for number, (kind, priority, cpu, memory, count, port) in enumerate(requested):
        job = sized(
            f"j{number}",
            priority,
            cpu,
            memory,
            count=1 if kind in ("system", "sysbatch") else count,
            type=kind,
            networks=[static_port("p", 9000)] if port else None,
        )
        before = world.snapshot
        world.register(job)
        decision = world.run(job)
        world.check()
        placements = decision.plan.placements if decision.plan else []
        for alloc in placements:
            for victim_id in alloc.preempted_allocations or ():
                victim = before.alloc(victim_id)
                assert victim is not None
                assert not terminal(victim)
                assert victim.job_id != job.id
                assert victim.job.priority + PRIORITY_GAP <= priority
                # Without this eviction, the placements on the node would not have fit.
                after = [
                    neighbor
                    for neighbor in world.snapshot.allocs_by_node(alloc.node_id)
                    if not terminal(neighbor)
                ]
                node = world.snapshot.node(alloc.node_id)
                assert node is not None
                assert not allocs_fit(node, [*after, victim]).ok
        # Victims and preemptors reference each other consistently.
        named = {
            victim_id for alloc in placements for victim_id in alloc.preempted_allocations or ()
        }
        stops = decision.plan.stops if decision.plan else []
        assert named == {stop.alloc_id for stop in stops if stop.desired_status == "evict"}
