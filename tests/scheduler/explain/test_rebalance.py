"""Rebalancing stays within its budget, improves the cluster and matches its prediction."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.job import Availability, EphemeralDisk, Job
from nomadpy.models.scheduling.what_if import RebalanceRequest, RebalanceResponse
from nomadpy.scheduler.explain.rebalance import rebalance
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)


def service(name: str, cpu: int, count: int = 1, **fields) -> Job:
    group = make_group(count=count, tasks=[make_task(cpu=cpu, memory=cpu)], **fields)
    return make_job(name, group)


def scattered(*sizes: int) -> tuple[World, list[Job]]:
    """One job on each node, as it was when the others were full, and a node that has just joined."""
    world = World()
    jobs = []
    for number, cpu in enumerate(sizes):
        for other in range(number):
            world.change_node(f"n{other}", scheduling_eligibility="ineligible")
        world.add_nodes(make_node(f"n{number}"))
        job = service(f"j{number}", cpu)
        world.deploy(job)
        world.report(*world.live(job))
        jobs.append(job)
    for number in range(len(sizes)):
        world.change_node(f"n{number}", scheduling_eligibility="eligible")
    return world, jobs


def run_rebalance(world: World, **fields) -> RebalanceResponse:
    before = world.store.checksum()
    result = rebalance(
        world.snapshot, RebalanceRequest(**fields), entropy=world.entropy, now_ns=world.now
    )
    assert world.store.checksum() == before
    return result


def apply_moves(world: World, result: RebalanceResponse) -> None:
    ids = {move.alloc_id for move in result.moves}
    chosen = [alloc for alloc in world.snapshot.allocs() if alloc.id in ids]
    world.transition(chosen, migrate=True)
    for name in dict.fromkeys(move.job_id for move in result.moves):
        world.run(world.snapshot.job("default", name), "alloc-stop")


def test_packing_empties_nodes_as_predicted() -> None:
    world, jobs = scattered(500, 500, 500, 500)
    result = run_rebalance(world)
    assert result.goal == "pack"
    assert result.nodes_used_after < result.nodes_used_before == 4
    assert result.score_after > result.score_before
    apply_moves(world, result)
    for move in result.moves:
        (alloc,) = [a for job in jobs for a in world.live(job) if a.name == move.name]
        assert alloc.node_name == move.to_node
    used = {a.node_id for job in jobs for a in world.live(job)}
    assert len(used) == result.nodes_used_after


@pytest.mark.parametrize(("min_up", "moves"), [("4", 0), ("75%", 1), ("50%", 2), ("0", 3)])
def test_moves_respect_group_availability(min_up: str, moves: int) -> None:
    world = World()
    world.configure(scheduler_algorithm="spread")
    world.add_nodes(make_node("n0"))
    job = service("web", 500, 4, availability=Availability(min_up=min_up))
    world.deploy(job)
    world.report(*world.live(job))
    world.add_nodes(*(make_node(f"n{number}") for number in range(1, 4)))
    assert len(run_rebalance(world, max_per_job=10).moves) == moves


def test_spreading_uses_a_node_that_has_joined() -> None:
    world = World()
    world.configure(scheduler_algorithm="spread")
    world.add_nodes(make_node("n0"))
    jobs = [service(f"j{number}", 800) for number in range(4)]
    for job in jobs:
        world.deploy(job)
        world.report(*world.live(job))
    world.add_nodes(make_node("n1"))
    result = run_rebalance(world)
    assert result.goal == "spread"
    assert {move.to_node for move in result.moves} == {"n1"}
    assert len(result.moves) == 2
    assert result.score_after > result.score_before


def test_no_more_moves_than_the_budget() -> None:
    world, _ = scattered(300, 300, 300, 300, 300)
    assert len(run_rebalance(world, max_moves=2).moves) == 2


def test_no_more_moves_of_one_job_than_its_share() -> None:
    world = World()
    world.configure(scheduler_algorithm="spread")
    world.add_nodes(make_node("n0"))
    job = service("web", 500, count=6)
    world.deploy(job)
    world.report(*world.live(job))
    world.add_nodes(make_node("n1"))
    assert len(run_rebalance(world, max_per_job=1).moves) == 1
    assert len(run_rebalance(world, max_per_job=2).moves) == 2


def test_balanced_cluster_is_unchanged() -> None:
    world, _ = scattered(500, 500)
    apply_moves(world, run_rebalance(world))
    for alloc in world.snapshot.allocs():
        if alloc.client_status == "pending":
            world.report(alloc)
    assert run_rebalance(world).moves == []


@pytest.mark.parametrize("reason", ["batch", "sticky", "deploying", "other job"])
def test_unsettled_and_unselected_allocations_do_not_move(reason: str) -> None:
    world, _ = scattered(500, 500)
    fields = {}
    if reason == "batch":
        fields = {"type": "batch"}
    group = make_group(
        tasks=[make_task(cpu=200)],
        ephemeral_disk=EphemeralDisk(size_mb=300, sticky=reason == "sticky"),
        update=rolling() if reason == "deploying" else None,
    )
    job = make_job("kept", group, **fields)
    world.add_nodes(make_node("n9"))
    for name in ("n0", "n1"):
        world.change_node(name, scheduling_eligibility="ineligible")
    world.deploy(job)
    world.report(*world.live(job))
    for name in ("n0", "n1"):
        world.change_node(name, scheduling_eligibility="eligible")
    selection = {"job_id": "j0"} if reason == "other job" else {}
    assert all(move.job_id != "kept" for move in run_rebalance(world, **selection).moves)


@pytest.mark.slow
@given(
    sizes=st.lists(st.integers(1, 35), min_size=2, max_size=8),
    goal=st.sampled_from(["", "pack", "spread"]),
    algorithm=st.sampled_from(["binpack", "spread"]),
    moves=st.integers(1, 6),
)
@settings(max_examples=60, deadline=None)
def test_every_move_fits_the_budget_and_improves_the_goal(
    sizes: list[int], goal: str, algorithm: str, moves: int
) -> None:
    world, _ = scattered(*(size * 100 for size in sizes))
    world.configure(scheduler_algorithm=algorithm)
    result = run_rebalance(world, goal=goal, max_moves=moves)
    assert len(result.moves) <= moves
    assert all(move.gain > 0 and move.from_node != move.to_node for move in result.moves)
    assert len({move.alloc_id for move in result.moves}) == len(result.moves)
    apply_moves(world, result)
    world.check()


def test_a_large_job_that_cannot_move_is_not_tried_for_each_allocation(monkeypatch) -> None:
    world = World()
    world.add_nodes(make_node("n0"))
    job = service("large", 10, count=100)
    world.deploy(job)
    world.report(*world.live(job))
    tries = []
    monkeypatch.setattr(GroupPlacer, "select", lambda *_: tries.append(1))
    assert not run_rebalance(world).moves
    assert len(tries) == 20
