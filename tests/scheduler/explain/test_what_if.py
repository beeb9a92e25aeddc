"""What-if predictions match the real outcome and do not change the state."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.what_if import AddedNodes, WhatIfRequest, WhatIfResponse
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.scheduler.explain.what_if import what_if
from tests.support.scheduler.preemption_world import make_world, sized
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
    static_port,
)


def make_cluster(*names: str, **fields) -> World:
    world = World()
    world.add_nodes(*(make_node(name, **fields) for name in names))
    return world


def running(world: World, *deployed: Job) -> None:
    for job in deployed:
        world.deploy(job)
        world.healthy(*world.live(job))


def run_what_if(world: World, *jobs: Job, **fields) -> WhatIfResponse:
    before = world.store.checksum()
    result = what_if(
        world.snapshot, WhatIfRequest(**fields), jobs, now_ns=world.now, entropy=world.entropy
    )
    assert world.store.checksum() == before
    assert result.settled
    return result


def test_allocations_move_off_a_failed_node() -> None:
    world = make_cluster("n1", "n2")
    job = make_job("web", make_group(count=2))
    running(world, job)
    (on_node,) = [a.name for a in world.live(job) if a.node_id == "n1"]
    result = run_what_if(world, nodes_down=["n1"])
    assert [(m.name, m.from_node, m.to_node) for m in result.moved] == [(on_node, "n1", "n2")]
    assert (result.placed, result.stopped, result.unplaced) == ([], [], [])
    assert {load.node: load.allocs_after for load in result.nodes} == {"n1": 0, "n2": 2}


def test_unplaceable_allocations_are_reported_with_a_reason() -> None:
    world = make_cluster("n1", "n2")
    job = make_job("web", make_group(count=2, tasks=[make_task(cpu=3000)]))
    running(world, job)
    result = run_what_if(world, nodes_down=["n1"])
    (unplaced,) = result.unplaced
    assert (unplaced.job_id, unplaced.count) == ("web", 1)
    assert unplaced.metrics.dimension_exhausted == {"cpu": 1}


def test_new_nodes_receive_blocked_and_system_jobs() -> None:
    world = make_cluster("n1")
    system = make_job("agent", make_group(tasks=[make_task(cpu=100)]), type="system")
    job = make_job("web", make_group(count=2, tasks=[make_task(cpu=3000)]))
    running(world, system, job)
    result = run_what_if(world, nodes_added=[AddedNodes(count=2, like="n1")])
    assert [(m.name, m.to_node) for m in result.placed] == [
        ("agent.group[0]", "n1-added-1"),
        ("agent.group[0]", "n1-added-2"),
        ("web.group[1]", result.placed[2].to_node),
    ]
    assert result.unplaced == []


def test_a_drained_node_is_emptied() -> None:
    world = make_cluster("n1", "n2")
    job = make_job("web", make_group(count=3))
    running(world, job)
    on_node = sorted(a.name for a in world.live(job) if a.node_id == "n1")
    result = run_what_if(world, nodes_drained=["n1"])
    assert [(m.name, m.from_node, m.to_node) for m in result.moved] == [
        (name, "n1", "n2") for name in on_node
    ]


def test_a_rolling_update_is_followed_to_its_end() -> None:
    world = make_cluster("n1", "n2")
    job = make_job("web", make_group(count=4, update=rolling(1)))
    running(world, job)
    changed = make_job("web", make_group(count=4, update=rolling(1), tasks=[make_task(cpu=600)]))
    result = run_what_if(world, changed)
    assert len(result.moved) == 4


def test_higher_priority_job_shows_its_preemptions() -> None:
    world = make_world("n1")
    running(world, sized("low", 20, 3000))
    result = run_what_if(world, sized("high", 80, 3000))
    assert [m.name for m in result.evicted] == ["low.group[0]"]
    assert [u.job_id for u in result.unplaced] == ["low"]


def test_stopped_job_frees_capacity_for_blocked_jobs() -> None:
    world = make_cluster("n1")
    first, second = (make_job(name, make_group(tasks=[make_task(cpu=3000)])) for name in "ab")
    running(world, first, second)
    result = run_what_if(world, jobs_stopped=["a"])
    assert [m.name for m in result.stopped] == ["a.group[0]"]
    assert [m.name for m in result.placed] == ["b.group[0]"]


def test_stopped_or_evicted_allocation_frees_its_port() -> None:
    world = make_world("n1")
    low = make_job("low", make_group(networks=[static_port("a", 80)]), priority=20)
    running(world, low)
    high = make_job("high", make_group(networks=[static_port("a", 80)]), priority=70)
    result = run_what_if(world, high)
    assert [alloc.name for alloc in result.evicted] == ["low.group[0]"]
    assert [group.job_id for group in result.unplaced] == ["low"]
    same = make_job("same", make_group(networks=[static_port("a", 80)]), priority=20)
    world.deploy(same)
    result = run_what_if(world, jobs_stopped=["low"])
    assert [alloc.name for alloc in result.placed] == ["same.group[0]"]
    world.stop(low)
    world.run(low)
    # It has not exited yet, but it will.
    assert [alloc.name for alloc in run_what_if(world, same).placed] == ["same.group[0]"]


def test_unknown_objects_are_rejected() -> None:
    world = make_cluster("n1")
    with pytest.raises(NotFoundError, match='no node is named "nn"'):
        run_what_if(world, nodes_down=["nn"])
    with pytest.raises(NotFoundError, match='job "x" not found'):
        run_what_if(world, jobs_stopped=["x"])
    with pytest.raises(InvalidRequestError, match="nodes to add must be"):
        run_what_if(world, nodes_added=[AddedNodes(count=0, like="n1")])


@pytest.mark.slow
@given(
    sizes=st.lists(st.tuples(st.integers(1, 20), st.integers(1, 3)), min_size=1, max_size=4),
    down=st.sets(st.sampled_from(["n0", "n1", "n2"]), max_size=2),
)
@settings(max_examples=60, deadline=None)
def test_node_failure_predictions_are_accurate(
    sizes: list[tuple[int, int]], down: set[str]
) -> None:
    world = make_cluster("n0", "n1", "n2", "n3")
    deployed = [
        make_job(f"j{number}", make_group(count=count, tasks=[make_task(cpu=cpu * 100)]))
        for number, (cpu, count) in enumerate(sizes)
    ]
    running(world, *deployed)
    result = run_what_if(world, nodes_down=sorted(down))
    for name in sorted(down):
        world.change_node(name, status="down")
    for job in sorted(deployed, key=lambda job: (-job.priority, job.id)):
        if any(a.node_id in down for a in world.live(job)):
            world.run(job, "node-update")
    predicted = sorted((m.name, m.to_node) for m in result.moved)
    actual = sorted(
        (a.name, a.node_name) for job in deployed for a in world.live(job) if a.previous_allocation
    )
    assert predicted == actual
    world.check()
