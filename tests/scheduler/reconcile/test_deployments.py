"""Rolling updates of service jobs by deployments."""

from typing import Any

import pytest

from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import Job, ReschedulePolicy
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.state.tables import deployments
from tests.support.scheduler.scheduling_world import (
    SECOND,
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)


def rolled(version: str = "", count: int = 3, max_parallel: int = 1, **fields: Any) -> Job:
    env = {"VERSION": version} if version else None
    return make_job(
        "web",
        make_group(count=count, update=rolling(max_parallel), tasks=[make_task(env=env)]),
        **fields,
    )


def cluster() -> World:
    world = World()
    world.add_nodes(*[make_node(name) for name in "abcde"])
    return world


def latest(world: World) -> Deployment:
    deployment = world.snapshot.latest_deployment("default", "web")
    assert deployment is not None
    return deployment


def set_status(world: World, status: str) -> None:
    with world.transaction() as tx:
        deployments.set_status(tx, latest(world).id, status, f"Deployment {status}")


def finish(world: World, job: Job) -> None:
    for _ in range(20):
        world.healthy(*[a for a in world.live(job) if a.deployment_id == latest(world).id])
        world.run(job, "deployment-watcher")
        if latest(world).status == "successful":
            return
    raise AssertionError(f"the deployment did not finish: {latest(world)}")


def versions(world: World, job: Job) -> list[int]:
    return [alloc.job.version for alloc in world.live(job) if alloc.job]


def test_first_version_is_deployed_in_one_step() -> None:
    world = cluster()
    job = rolled()
    decision = world.deploy(job)
    deployment = latest(world)
    assert decision.evaluations[0].deployment_id == deployment.id
    assert (deployment.status, deployment.status_description) == (
        "running",
        "Deployment is running",
    )
    assert deployment.task_groups is not None
    state = deployment.task_groups["group"]
    assert (state.desired_total, state.placed_allocs, state.healthy_allocs) == (3, 3, 0)
    assert state.require_progress_by == from_ns(world.now + 600 * SECOND)
    assert {alloc.deployment_id for alloc in world.live(job)} == {deployment.id}
    finish(world, job)
    assert latest(world).status_description == "Deployment completed successfully"
    assert world.run(job).plan is None


def test_an_update_replaces_max_parallel_at_a_time_and_waits_for_health() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    finish(world, job)
    decision = world.deploy(rolled("2"))
    assert decision.annotations.desired_tg_updates == {
        "group": DesiredUpdates(destructive_update=1, ignore=2)
    }
    assert versions(world, job).count(1) == 1
    # Nothing more until the new one is healthy.
    assert world.run(job, "deployment-watcher").plan is None
    for done in (2, 3):
        world.healthy(*[a for a in world.live(job) if a.deployment_id == latest(world).id])
        world.run(job, "deployment-watcher")
        assert versions(world, job).count(1) == done
    finish(world, job)
    assert versions(world, job) == [1, 1, 1]


def test_new_placements_count_against_max_parallel() -> None:
    """As recorded: count 2 to 3 and a changed task, with max_parallel 1, places one and replaces none yet."""
    world = cluster()
    job = rolled(count=2)
    world.deploy(job)
    finish(world, job)
    decision = world.deploy(rolled("2", count=3))
    assert decision.annotations.desired_tg_updates == {"group": DesiredUpdates(place=1, ignore=2)}
    finish(world, job)
    assert versions(world, job) == [1, 1, 1]


def test_an_unhealthy_allocation_halts_the_update() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    finish(world, job)
    world.deploy(rolled("2"))
    world.healthy(
        *[a for a in world.live(job) if a.deployment_id == latest(world).id], healthy=False
    )
    assert world.run(job, "deployment-watcher").plan is None
    assert versions(world, job).count(1) == 1


@pytest.mark.parametrize("status", ["failed", "paused"])
def test_halted_deployment_replaces_only_lost_allocations(status: str) -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    finish(world, job)
    world.deploy(rolled("2"))
    set_status(world, status)
    world.healthy(*world.live(job))
    assert world.run(job, "node-update").plan is None
    old = next(a for a in world.live(job) if a.job and a.job.version == 0)
    world.change_node(old.node_id, status="down")
    world.run(job, "node-update")
    assert len(world.live(job)) == 3


def test_a_newer_version_cancels_the_deployment_before_it() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    first = latest(world)
    world.deploy(rolled("2"))
    cancelled = world.snapshot.deployment(first.id)
    assert cancelled is not None
    assert (cancelled.status, cancelled.status_description) == (
        "cancelled",
        "Cancelled due to newer version of job",
    )
    assert latest(world).id != first.id
    assert latest(world).job_version == 1


def test_stopping_the_job_cancels_its_deployment() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    world.stop(job)
    world.run(job, "job-deregister")
    assert (latest(world).status, latest(world).status_description) == (
        "cancelled",
        "Cancelled because job is stopped",
    )


def test_unchanged_job_starts_no_deployment() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    finish(world, job)
    done = latest(world)
    world.deploy(rolled())
    assert latest(world).id == done.id


def test_an_update_in_place_is_deployed_too() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    finish(world, job)
    decision = world.deploy(rolled(priority=70))
    assert decision.annotations.desired_tg_updates == {"group": DesiredUpdates(in_place_update=3)}
    deployment = latest(world)
    assert deployment.job_version == 1
    assert {alloc.deployment_id for alloc in world.live(job)} == {deployment.id}
    assert {alloc.deployment_status for alloc in world.live(job)} == {None}
    finish(world, job)


def test_deployment_handles_failures_during_a_rollout() -> None:
    world = cluster()
    job = rolled()
    world.deploy(job)
    broken = world.live(job)[0]
    world.report(broken, status="failed")
    world.now += 3600 * SECOND
    assert world.run(job, "alloc-failure").plan is None
    world.transition([broken], reschedule=True)
    world.run(job, "alloc-failure")
    assert len(world.live(job)) == 3


def test_batch_jobs_have_no_deployment() -> None:
    world = cluster()
    job = rolled(type="batch")
    decision = world.deploy(job)
    assert decision.plan is not None
    assert decision.plan.deployment is None


def test_unplaceable_job_still_gets_a_deployment() -> None:
    world = World()
    job = rolled()
    decision = world.deploy(job)
    assert decision.plan is not None
    assert latest(world).status == "running"
    world.add_nodes(make_node("a"))
    world.apply(world.decide(decision.evaluations[1]))
    assert len(world.live(job)) == 3
    assert {alloc.deployment_id for alloc in world.live(job)} == {latest(world).id}
    finish(world, job)


@pytest.mark.parametrize("forced", [False, True])
@pytest.mark.parametrize("kind", ["service", "system"])
def test_a_job_that_is_run_again_after_its_deployment_failed_gets_a_new_one(
    kind: str, forced: bool
) -> None:
    world = World()
    world.add_nodes(*(make_node(name) for name in "abc"))
    no_reschedule = ReschedulePolicy() if kind == "service" else None
    group = make_group(
        count=3 if kind == "service" else 1, update=rolling(3), reschedule_policy=no_reschedule
    )
    job = make_job("web", group, type=kind)
    world.deploy(job)
    broken, *others = world.live(job)
    world.healthy(*others)
    world.healthy(broken, healthy=False)
    world.report(broken, status="failed")
    set_status(world, "failed")
    first = world.snapshot.latest_deployment("default", "web")
    world.now += 3600 * SECOND
    assert world.run(job, "deployment-watcher").plan is None
    registered = world.snapshot.job("default", "web")
    explanation = explain_job(registered, world.snapshot, world.entropy).groups[0]
    assert "no more allocations will be placed until you run the job again" in explanation.summary
    assert "job eval -force-reschedule web" in (explanation.suggestions or [""])[0]
    if forced:
        world.transition([world.snapshot.alloc(broken.id)], force_reschedule=True)
    world.deploy(job)
    assert len(world.live(job)) == 3
    second = world.snapshot.latest_deployment("default", "web")
    assert second.id != first.id
    assert {alloc.deployment_id for alloc in world.live(job)} == {second.id}
    world.healthy(*world.live(job))
    world.run(job, "deployment-watcher")
    assert world.snapshot.latest_deployment("default", "web").status == "successful"
    assert world.run(job).plan is None


@pytest.mark.parametrize("kind", ["service", "system"])
def test_new_version_with_the_same_tasks_replaces_exhausted_allocations(kind: str) -> None:
    world = World()
    world.add_nodes(make_node("a"))
    no_reschedule = ReschedulePolicy() if kind == "service" else None
    group = make_group(count=1, update=rolling(1), reschedule_policy=no_reschedule)
    job = make_job("web", group, type=kind)
    world.deploy(job)
    finish(world, job)
    world.report(*world.live(job), status="failed")
    world.run(job, "alloc-failure")
    assert world.live(job) == []
    updated = make_job("web", group, type=kind, priority=60)
    world.deploy(updated)
    assert versions(world, updated) == [1]
    finish(world, updated)
    assert (latest(world).job_version, latest(world).status) == (1, "successful")


@pytest.mark.parametrize("kind", ["service", "system"])
def test_a_rollout_that_failed_halfway_continues_when_the_job_is_run_again(kind: str) -> None:
    world = World()
    world.add_nodes(*(make_node(name) for name in "abc"))
    count = 3 if kind == "service" else 1
    world.deploy(rolled("1", count=count, type=kind))
    finish(world, rolled(type=kind))
    job = rolled("2", count=count, type=kind)
    world.deploy(job)
    world.healthy(*[alloc for alloc in world.live(job) if alloc.deployment_id == latest(world).id])
    set_status(world, "failed")
    assert versions(world, job).count(1) == 1
    world.deploy(job)
    finish(world, job)
    assert versions(world, job) == [1, 1, 1]
