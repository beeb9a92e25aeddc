"""all_at_once: a job is placed completely or not at all."""

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.job import Job
from tests.support.scheduler.preemption_world import evicted, make_world, sized
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)


def gang(*groups, **fields) -> Job:
    return make_job("gang", *groups, all_at_once=True, **fields)


def group(name: str, cpu: int, count: int = 1, **fields):
    return make_group(name, count, tasks=[make_task(cpu=cpu)], **fields)


def make_cluster(*nodes: str) -> World:
    world = World()
    world.add_nodes(*(make_node(name) for name in nodes))
    return world


def test_gang_that_fits_is_fully_placed() -> None:
    world = make_cluster("n1", "n2")
    job = gang(group("a", 3000), group("b", 3000))
    decision = world.deploy(job)
    assert len(world.live(job)) == 2
    assert decision.plan.all_at_once
    assert not decision.failed_tg_allocs


def test_a_gang_that_lacks_capacity_for_one_group_places_none_and_waits() -> None:
    world = make_cluster("n1", "n2")
    job = gang(group("a", 3000, 1), group("b", 3000, 2), group("c", 100, 1))
    decision = world.deploy(job)
    assert world.live(job) == []
    assert decision.queued == {"a": 1, "b": 2, "c": 1}
    assert decision.failed_tg_allocs["b"].dimension_exhausted == {"cpu": 2}
    assert decision.failed_tg_allocs["b"].coalesced_failures == 1
    for name in ("a", "c"):
        assert decision.failed_tg_allocs[name].constraint_filtered == {
            'all_at_once: no room for group "b"': 2
        }
    (waiting,) = decision.created
    assert waiting.status == "blocked"


def test_a_gang_is_placed_once_there_is_capacity_for_all() -> None:
    world = make_cluster("n1")
    job = gang(group("a", 3000), group("b", 3000))
    world.deploy(job)
    world.add_nodes(make_node("n2"))
    world.run(job, "queued-allocs")
    assert len(world.live(job)) == 2


def test_non_gang_job_is_partially_placed() -> None:
    world = make_cluster("n1")
    job = make_job("parts", group("a", 3000), group("b", 3000))
    world.deploy(job)
    assert len(world.live(job)) == 1


def test_gang_preempts_only_if_all_of_it_fits() -> None:
    world = make_world("n1")
    world.deploy(sized("low", 10, 3000))
    world.deploy(sized("peer", 90, 900))
    job = gang(group("a", 3000), group("b", 3000), priority=90)
    decision = world.deploy(job)
    assert evicted(world) == []
    assert decision.annotations.desired_tg_updates["a"].preemptions == 0


def test_an_update_of_a_gang_replaces_nothing_when_not_all_replacements_fit() -> None:
    world = make_cluster("n1", "n2")
    job = gang(group("a", 2000), group("b", 2000))
    world.deploy(job)
    changed = gang(group("a", 2100), group("b", 9000))
    world.register(changed)
    decision = world.run(changed)
    assert [a.desired_status for a in world.allocs(job)] == ["run", "run"]
    assert decision.queued == {"a": 1, "b": 1}


def test_in_place_updates_do_not_wait_for_the_gang() -> None:
    world = make_cluster("n1")
    job = gang(group("a", 1000))
    world.deploy(job)
    changed = msgspec.structs.replace(
        world.snapshot.job("default", "gang"), task_groups=[group("a", 1000, count=9)]
    )
    world.register(changed)
    world.run(changed)
    (alloc,) = world.live(job)
    assert alloc.job.version == 1


@given(
    sizes=st.lists(st.tuples(st.integers(1, 40), st.integers(1, 4)), min_size=1, max_size=4),
    nodes=st.integers(1, 4),
    update=st.booleans(),
)
@settings(max_examples=80, deadline=None)
def test_gang_placement_is_atomic(sizes: list[tuple[int, int]], nodes: int, update: bool) -> None:
    world = make_cluster(*(f"n{number}" for number in range(nodes)))
    job = gang(
        *(
            group(f"g{number}", cpu * 100, count, update=rolling() if update else None)
            for number, (cpu, count) in enumerate(sizes)
        )
    )
    decision = world.deploy(job)
    expected = sum(count for _, count in sizes)
    assert len(world.live(job)) in (0, expected)
    assert bool(decision.failed_tg_allocs) == (not world.live(job))
    if not world.live(job):
        assert sum(decision.queued.values()) == expected
        assert set(decision.failed_tg_allocs) == {f"g{number}" for number in range(len(sizes))}
    world.check()
