"""System job rollouts: in steps, gated by health, canaries first."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.job import Job
from nomadpy.state.tables import deployments
from tests.support.scheduler.scheduling_world import (
    SECOND,
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
    versions,
)


def version(number: int, canary: int = 0, max_parallel: int = 1, **fields) -> Job:
    update = msgspec.structs.replace(rolling(max_parallel), canary=canary)
    task = make_task(cpu=200, env={"VERSION": str(number)})
    return make_job("agent", make_group(tasks=[task], update=update), type="system", **fields)


def make_cluster(count: int = 4) -> World:
    world = World()
    world.add_nodes(*(make_node(f"n{number}") for number in range(count)))
    return world


def latest(world: World):
    return world.snapshot.latest_deployment("default", "agent")


def allocs_awaiting_health(world: World, job: Job):
    return [
        a
        for a in world.live(job)
        if a.deployment_id and (a.deployment_status is None or a.deployment_status.healthy is None)
    ]


def settle(world: World, job: Job, rounds: int = 30) -> None:
    for _ in range(rounds):
        waiting = allocs_awaiting_health(world, job)
        if waiting:
            world.healthy(*waiting)
        if world.run(job, "deployment-watcher").plan is None and not waiting:
            return


def deployed(count: int = 4, **fields) -> tuple[World, Job]:
    world = make_cluster(count)
    job = version(0, **fields)
    world.deploy(job)
    settle(world, job)
    return world, job


def test_first_version_is_placed_everywhere_in_one_step_and_succeeds() -> None:
    world = make_cluster()
    job = version(0)
    decision = world.deploy(job)
    assert len(world.live(job)) == 4
    deployment = latest(world)
    assert deployment.status == "running"
    assert deployment.task_groups["group"].desired_total == 4
    assert decision.evaluations[0].deployment_id == deployment.id
    assert {a.deployment_id for a in world.live(job)} == {deployment.id}
    settle(world, job)
    assert latest(world).status == "successful"


def test_rollout_advances_as_nodes_become_healthy() -> None:
    world, job = deployed(max_parallel=2)
    world.register(version(1, max_parallel=2))
    world.run(job)
    assert versions(world, job) == [0, 0, 1, 1]
    assert world.run(job).plan is None
    world.healthy(allocs_awaiting_health(world, job)[0])
    world.run(job, "deployment-watcher")
    assert versions(world, job) == [0, 1, 1, 1]
    settle(world, job)
    assert versions(world, job) == [1, 1, 1, 1]
    assert latest(world).status == "successful"


def test_an_unhealthy_node_halts_the_rollout() -> None:
    world, job = deployed()
    world.register(version(1))
    world.run(job)
    world.healthy(*allocs_awaiting_health(world, job), healthy=False)
    assert world.run(job, "deployment-watcher").plan is None
    assert versions(world, job) == [0, 0, 0, 1]


def test_a_node_that_fails_halts_the_rollout_until_its_second_try_is_healthy() -> None:
    world, job = deployed()
    world.register(version(1))
    world.run(job)
    (first,) = allocs_awaiting_health(world, job)
    world.healthy(first, healthy=False)
    world.report(first, status="failed")
    (_, later) = world.run(job, "alloc-failure").evaluations
    assert versions(world, job) == [0, 0, 0]
    assert latest(world).status == "running"
    world.now += 30 * SECOND
    world.apply(world.decide(later))
    assert versions(world, job) == [0, 0, 0, 1]
    settle(world, job)
    assert versions(world, job) == [1, 1, 1, 1]
    assert latest(world).status == "successful"


def test_failed_deployment_does_not_replace_failed_allocations() -> None:
    world, job = deployed()
    world.register(version(1))
    world.run(job)
    (first,) = allocs_awaiting_health(world, job)
    world.healthy(first, healthy=False)
    world.report(first, status="failed")
    with world.transaction() as tx:
        deployments.set_status(tx, latest(world).id, "failed", "")
    world.now += 3600 * SECOND
    assert world.run(job, "deployment-watcher").plan is None
    world.deploy(version(2))
    assert versions(world, job) == [0, 0, 2, 2]


def test_canaries_are_a_share_of_the_nodes_and_wait_to_be_promoted() -> None:
    world, job = deployed()
    world.register(version(1, canary=50))
    decision = world.run(job)
    (update,) = decision.annotations.desired_tg_updates.values()
    assert (update.canary, update.destructive_update, update.ignore) == (2, 0, 2)
    settle(world, job)
    assert versions(world, job) == [0, 0, 1, 1]
    assert latest(world).status_description.endswith("requires manual promotion")
    with world.transaction() as tx:
        deployments.promote(tx, latest(world).id, None)
    settle(world, job)
    assert versions(world, job) == [1, 1, 1, 1]
    assert latest(world).status == "successful"


def test_failed_deployment_does_not_advance() -> None:
    world, job = deployed()
    world.register(version(1))
    world.run(job)
    with world.transaction() as tx:
        deployments.set_status(tx, latest(world).id, "failed", "")
    assert world.run(job, "deployment-watcher").plan is None
    assert versions(world, job) == [0, 0, 0, 1]


def test_a_newer_version_and_a_stop_cancel_the_deployment() -> None:
    world, job = deployed()
    world.register(version(1))
    world.run(job)
    first = latest(world).id
    world.register(version(2))
    world.run(job)
    assert world.snapshot.deployment(first).status == "cancelled"
    world.stop(job)
    world.run(job)
    assert latest(world).status == "cancelled"


def test_a_node_that_joins_later_needs_no_deployment() -> None:
    world, job = deployed()
    world.add_nodes(make_node("n9"))
    world.run(job, "node-update")
    (new,) = [a for a in world.live(job) if a.node_id == "n9"]
    assert new.deployment_id == ""
    assert latest(world).status == "successful"


def test_node_failure_does_not_block_completion() -> None:
    world, job = deployed()
    world.register(version(1))
    world.run(job)
    old = next(a for a in world.live(job) if a.job.version == 0)
    world.change_node(old.node_id, status="down")
    world.run(job, "node-update")
    settle(world, job)
    assert versions(world, job) == [1, 1, 1]
    assert latest(world).status == "successful"


def test_jobs_of_type_sysbatch_have_no_deployments() -> None:
    world = make_cluster()
    job = msgspec.structs.replace(version(0), type="sysbatch")
    world.deploy(job)
    assert latest(world) is None
    assert len(world.live(job)) == 4


@pytest.mark.slow
@given(
    count=st.integers(1, 5),
    parallel=st.integers(1, 5),
    canary=st.sampled_from([0, 20, 50, 100]),
    steps=st.lists(
        st.tuples(st.sampled_from(["heal", "lose", "return", "look"]), st.integers(0, 9)),
        max_size=10,
    ),
)
@settings(max_examples=80, deadline=None)
def test_rollout_respects_max_parallel_and_reaches_every_node(
    count: int, parallel: int, canary: int, steps: list[tuple[str, int]]
) -> None:
    world, job = deployed(count, max_parallel=parallel)
    world.register(version(1, canary=canary, max_parallel=parallel))
    for step, pick in steps:
        if step == "heal" and allocs_awaiting_health(world, job):
            waiting = allocs_awaiting_health(world, job)
            world.healthy(waiting[pick % len(waiting)])
        elif step == "lose":
            world.change_node(f"n{pick % count}", status="down")
        elif step == "return":
            world.change_node(f"n{pick % count}", status="ready")
        before = {a.id for a in world.live(job)}
        decision = world.run(job, "node-update")
        replaced = [
            stop
            for stop in (decision.plan.stops if decision.plan else [])
            if stop.alloc_id in before and "updated" in stop.description
        ]
        maximum = max(parallel, -(-count * canary // 100))
        assert len(replaced) <= maximum
        nodes = [a.node_id for a in world.live(job)]
        assert len(set(nodes)) == len(nodes)
        world.check()
    for number in range(count):
        world.change_node(f"n{number}", status="ready")
    settle(world, job)
    deployment = latest(world)
    if deployment.status == "running":
        with world.transaction() as tx:
            deployments.promote(tx, deployment.id, None)
        settle(world, job)
    assert versions(world, job) == [1] * count
    assert latest(world).status == "successful"
