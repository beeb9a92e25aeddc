"""A stopping allocation holds its resources until its client reports that it exited."""

from typing import Any

import pytest

from nomadpy.models.allocations.terminal_status import stopping
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import NetworkResource, Port, RequestedDevice, Resources
from nomadpy.scheduler.capacity.plan_fit import plan_fits_node
from nomadpy.scheduler.explain.obstacles import explain_job
from tests.support.scheduler.gpu_nodes import gpus, node_with
from tests.support.scheduler.preemption_world import evicted, make_world
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
    static_port,
)


def exclusive_job(name: str, resource_kind: str, **fields: Any) -> Job:
    """Return a job whose allocation uses all of one resource on the node."""
    resources = Resources(cpu=100, memory_mb=50)
    overrides: dict[str, Any] = {}
    if resource_kind == "port":
        overrides["networks"] = [static_port("http", 8080)]
    elif resource_kind == "cores":
        resources = Resources(cores=4, memory_mb=50)
    else:
        resources = Resources(cpu=100, memory_mb=50, devices=[RequestedDevice(name="gpu", count=1)])
    task = make_task(resources=resources, env=fields.pop("env", None))
    return make_job(name, make_group(tasks=[task], **overrides), **fields)


RESOURCE_KINDS = ("port", "cores", "device")


@pytest.mark.parametrize("kind", ["service", "system"])
@pytest.mark.parametrize("resource_kind", RESOURCE_KINDS)
def test_restarted_job_waits_for_its_old_resources(resource_kind: str, kind: str) -> None:
    world = World()
    world.add_nodes(node_with("n1", gpus("T4", 1)))
    job = exclusive_job("web", resource_kind, type=kind)
    world.deploy(job)
    (old,) = world.live(job)
    world.report(old)
    world.stop(job)
    world.run(job)
    blocked_result = world.deploy(job)
    assert world.live(job) == []
    assert blocked_result.failed_tg_allocs["group"].nodes_exhausted == 1
    assert [e.status for e in blocked_result.created] == ["blocked"]
    (explanation,) = explain_job(job, world.snapshot, world.entropy).groups or []
    (obstacle,) = (explanation.nodes or [])[0].obstacles or []
    assert obstacle.text.endswith(f'until allocation {old.id} of job "web" exits')
    assert explanation.suggestions == [
        f"no action needed; the group will be placed shortly. n1: {obstacle.text}"
    ]
    world.report(old, status="complete")
    world.run(job, "queued-allocs")
    assert len(world.live(job)) == 1


@pytest.mark.parametrize("kind", ["service", "system"])
@pytest.mark.parametrize("resource_kind", RESOURCE_KINDS)
def test_replacement_is_placed_immediately_and_names_its_predecessor(
    resource_kind: str, kind: str
) -> None:
    world = World()
    world.add_nodes(node_with("n1", gpus("T4", 1)))
    job = exclusive_job("web", resource_kind, type=kind)
    world.deploy(job)
    (old,) = world.live(job)
    world.deploy(exclusive_job("web", resource_kind, type=kind, env={"V": "2"}))
    (new,) = world.live(job)
    assert new.previous_allocation == old.id
    # The first is still running, so the second cannot be replaced yet.
    world.deploy(exclusive_job("web", resource_kind, type=kind, env={"V": "3"}))
    assert [alloc.id for alloc in world.live(job)] == [new.id]
    world.report(old, status="complete")
    world.run(job, "queued-allocs")
    (newest,) = world.live(job)
    assert newest.previous_allocation == new.id


@pytest.mark.parametrize("resource_kind", RESOURCE_KINDS)
def test_other_placements_in_the_plan_cannot_reuse_the_resources(resource_kind: str) -> None:
    world = World()
    world.add_nodes(node_with("n1", gpus("T4", 1)))
    job = exclusive_job("web", resource_kind)
    world.deploy(job)
    (old,) = world.live(job)
    (group,) = job.task_groups or []
    renamed = make_job("web", make_group("other", tasks=group.tasks, networks=group.networks))
    world.deploy(renamed)
    assert world.live(job) == []
    world.report(old, status="complete")
    world.run(job, "queued-allocs")
    assert [alloc.task_group for alloc in world.live(job)] == ["other"]


def test_a_plan_from_before_the_stop_is_rejected_where_the_port_is_still_held() -> None:
    world = World()
    world.add_nodes(make_node("n1"))
    first, second = exclusive_job("first", "port"), exclusive_job("second", "port")
    world.register(second)
    late = world.decide(world.evaluation(second))
    assert late.plan is not None
    world.deploy(first)
    (old,) = world.live(first)
    world.stop(first)
    world.run(first)
    fits, reason = plan_fits_node(world.snapshot, late.plan, "n1")
    assert (fits, reason) == (False, "network: reserved port collision http=8080")
    world.report(old, status="complete")
    assert plan_fits_node(world.snapshot, late.plan, "n1") == (True, "")


def test_allocations_that_share_a_device_are_replaced_together() -> None:
    world = World()
    world.add_nodes(node_with("n1", gpus("T4", 1)))

    def job(style: str) -> Job:
        half = RequestedDevice(name="gpu", count=1, share=500)
        resources = Resources(cpu=100, memory_mb=50, devices=[half])
        task = make_task(resources=resources, env={"STYLE": style})
        return make_job("web", make_group(count=2, tasks=[task]))

    world.deploy(job("1"))
    before = {alloc.id for alloc in world.live(job("1"))}
    world.deploy(job("2"))
    after = world.live(job("2"))
    assert len(after) == 2
    assert {alloc.previous_allocation for alloc in after} == before


def test_preemptor_takes_over_and_the_remainder_stays_reserved() -> None:
    world = make_world("n1")
    ports = NetworkResource(
        mode="host", reserved_ports=[Port(label="a", value=80), Port(label="b", value=81)]
    )
    low = make_job("low", make_group(networks=[ports]), priority=10)
    world.deploy(low)
    (victim,) = world.live(low)
    high = make_job("high", make_group(networks=[static_port("a", 80)]), priority=70)
    world.deploy(high)
    assert evicted(world) == ["low.group[0]"]
    (winner,) = world.live(high)
    assert winner.preempted_allocations == [victim.id]
    late = make_job("late", make_group(networks=[static_port("b", 81)]), priority=70)
    world.deploy(late)
    assert world.live(late) == []
    world.report(victim, status="complete")
    world.run(late, "queued-allocs")
    assert len(world.live(late)) == 1


@pytest.mark.parametrize("kind", ["service", "system"])
def test_a_stopping_allocation_of_a_node_that_goes_down_is_lost(kind: str) -> None:
    world = World()
    world.add_nodes(make_node("n1"))
    job = exclusive_job("web", "port", type=kind)
    world.deploy(job)
    world.report(*world.live(job))
    world.stop(job)
    world.run(job)
    assert [alloc for alloc in world.allocs(job) if stopping(alloc)]
    world.change_node("n1", status="down")
    world.run(job, "node-update")
    (finished,) = world.allocs(job)
    assert (finished.desired_status, finished.client_status) == ("stop", "lost")
    assert world.run(job).plan is None


def test_a_rolling_update_follows_its_own_port_from_node_to_node() -> None:
    world = World()
    world.add_nodes(make_node("n1"), make_node("n2"))

    def job(style: str) -> Job:
        task = make_task(env={"STYLE": style})
        network = static_port("http", 8080)
        return make_job(
            "web", make_group(count=2, tasks=[task], networks=[network], update=rolling(2))
        )

    world.deploy(job("1"))
    world.healthy(*world.live(job("1")))
    world.deploy(job("2"))
    placed = world.live(job("2"))
    assert {alloc.node_id for alloc in placed} == {"n1", "n2"}
    old = {alloc.id: alloc.node_id for alloc in world.allocs(job("1"))}
    assert all(old[alloc.previous_allocation] == alloc.node_id for alloc in placed)
