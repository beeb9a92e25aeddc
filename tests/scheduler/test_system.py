"""System and sysbatch jobs run one allocation per node."""

from typing import Any

import pytest

from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.nodes.node import DriverInfo
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates
from tests.support.scheduler.scheduling_world import (
    SECOND,
    World,
    cluster,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)


def everywhere(*groups: Any, **fields: Any) -> Job:
    return make_job("everywhere", *groups, **{"type": "system", **fields})


def node_ids(world: World, job: Job) -> list[str]:
    return sorted(alloc.node_id for alloc in world.live(job))


def test_a_system_job_runs_once_on_every_node() -> None:
    world = cluster()
    job = everywhere()
    decision = world.deploy(job)
    assert node_ids(world, job) == ["a", "b", "c"]
    assert set(world.names(job)) == {"everywhere.group[0]"}
    assert decision.annotations.desired_tg_updates == {"group": DesiredUpdates(place=3)}
    assert world.run(job).plan is None
    world.add_nodes(make_node("d"))
    world.run(job, "node-update")
    assert node_ids(world, job) == ["a", "b", "c", "d"]


def test_infeasible_nodes_are_not_failures() -> None:
    world = cluster()
    job = everywhere(constraints=[constraint("${node.unique.id}", "!=", "b")])
    decision = world.deploy(job)
    assert node_ids(world, job) == ["a", "c"]
    assert decision.failed_tg_allocs == {}


@pytest.mark.parametrize("kind", ["system", "sysbatch"])
def test_a_group_that_no_node_can_run_is_a_failure_with_the_reasons(kind: str) -> None:
    world = cluster()
    unsatisfiable = constraint("${node.class}", "=", "nobody")
    job = everywhere(
        make_group("here"), make_group("nowhere", constraints=[unsatisfiable]), type=kind
    )
    decision = world.deploy(job)
    (name,) = decision.failed_tg_allocs
    assert name == "nowhere"
    assert decision.failed_tg_allocs[name].constraint_filtered == {"${node.class} = nobody": 3}
    assert len(world.live(job)) == 3
    assert [evaluation.status for evaluation in decision.created] == ["blocked"]


def test_a_full_node_waits_for_capacity() -> None:
    world = cluster("a")
    world.add_nodes(make_node("small", cpu=100), make_node("tiny", cpu=50))
    job = everywhere()
    decision = world.deploy(job)
    assert node_ids(world, job) == ["a"]
    metric = decision.failed_tg_allocs["group"]
    assert (metric.nodes_exhausted, metric.dimension_exhausted) == (2, {"cpu": 2})
    finished, blocked = decision.evaluations
    assert finished.queued_allocations == {"group": 2}
    assert (blocked.status, finished.blocked_eval) == ("blocked", blocked.id)


def test_allocation_is_lost_on_a_down_node_and_kept_on_an_ineligible_one() -> None:
    world = cluster()
    job = everywhere()
    world.deploy(job)
    world.report(*world.live(job))
    world.change_node("a", status="down")
    world.change_node("b", scheduling_eligibility="ineligible")
    world.run(job, "node-update")
    assert node_ids(world, job) == ["b", "c"]
    assert next(a for a in world.allocs(job) if a.node_id == "a").client_status == "lost"
    world.change_node("a", status="ready")
    world.run(job, "node-update")
    assert node_ids(world, job) == ["a", "b", "c"]


def test_allocation_stops_when_its_node_becomes_infeasible() -> None:
    world = cluster()
    job = everywhere()
    world.deploy(job)
    world.change_node("a", datacenter="dc9")
    world.change_node("b", node_pool="other")
    world.register(everywhere(datacenters=["dc1"]))
    world.run(job)
    assert node_ids(world, job) == ["c"]


def test_an_unhealthy_driver_does_not_stop_a_running_allocation() -> None:
    world = cluster()
    job = everywhere()
    world.deploy(job)
    world.change_node("a", drivers={job.task_groups[0].tasks[0].driver: DriverInfo()})
    world.run(job, "node-update")
    assert node_ids(world, job) == ["a", "b", "c"]


def test_drain_stops_the_allocation_only_when_marked() -> None:
    world = cluster()
    job = everywhere()
    world.deploy(job)
    world.change_node("a", drain=True, scheduling_eligibility="ineligible")
    assert world.run(job, "node-drain").plan is None
    world.transition([a for a in world.live(job) if a.node_id == "a"], migrate=True)
    decision = world.run(job, "node-drain")
    assert node_ids(world, job) == ["b", "c"]
    assert decision.annotations.desired_tg_updates == {"group": DesiredUpdates(migrate=1, ignore=2)}
    stopped = next(a for a in world.allocs(job) if a.node_id == "a")
    assert stopped.desired_description == "alloc not needed as node is tainted"


def test_an_update_rolls_in_steps_of_max_parallel() -> None:
    world = cluster()
    job = everywhere(update=rolling(2))
    world.deploy(job)
    decision = world.deploy(everywhere(update=rolling(2), meta={"v": "2"}))
    assert decision.annotations.desired_tg_updates == {
        "group": DesiredUpdates(destructive_update=2, ignore=1)
    }
    _, rest = decision.evaluations
    assert rest.triggered_by == "rolling-update"
    world.now += 30 * SECOND
    world.apply(world.decide(rest))
    assert {a.job.version for a in world.live(job) if a.job} == {1}
    assert node_ids(world, job) == ["a", "b", "c"]
    assert world.run(job).plan is None


def test_in_place_update_covers_every_node_in_one_step() -> None:
    world = cluster()
    job = everywhere(update=rolling(1))
    world.deploy(job)
    before = {a.id for a in world.live(job)}
    world.deploy(everywhere(update=rolling(1), priority=70))
    assert {a.id for a in world.live(job)} == before
    assert {a.job.version for a in world.live(job) if a.job} == {1}


def test_a_replacement_that_does_not_fit_leaves_the_old_one() -> None:
    world = cluster("a")
    job = everywhere()
    world.deploy(job)
    before = node_ids(world, job)
    bigger = everywhere(make_group(tasks=[make_task(resources=Resources(cpu=9999, memory_mb=1))]))
    decision = world.deploy(bigger)
    assert node_ids(world, job) == before
    assert decision.queued == {"group": 1}


def test_failed_system_allocation_restarts_with_backoff() -> None:
    world = cluster("a")
    job = everywhere()
    world.deploy(job)
    for delay_s in (30, 60, 120):
        (broken,) = world.live(job)
        world.report(broken, status="failed")
        (_, later) = world.run(job, "alloc-failure").evaluations
        assert later.wait_until == from_ns(world.now + delay_s * SECOND)
        assert world.run(job, "node-update").plan is None
        world.now += delay_s * SECOND
        world.apply(world.decide(later))
        (replacement,) = world.live(job)
        assert replacement.previous_allocation == broken.id


def test_nodes_that_fail_together_share_a_follow_up() -> None:
    world = cluster("a", "b", "c")
    job = everywhere()
    world.deploy(job)
    world.report(*world.live(job), status="failed")
    assert len(world.run(job, "alloc-failure").created) == 1


def test_a_sysbatch_job_gets_a_second_try_and_no_third_until_it_is_changed() -> None:
    world = cluster("a")
    job = everywhere(type="sysbatch")
    world.deploy(job)
    for _ in range(2):
        world.report(*world.live(job), status="failed")
        world.run(job, "alloc-failure")
        world.now += 3600 * SECOND
        world.run(job, "alloc-reschedule")
    assert (len(world.allocs(job)), world.live(job)) == (2, [])
    (last,) = [alloc for alloc in world.allocs(job) if not alloc.next_allocation]
    world.transition([last], force_reschedule=True)
    world.run(job)
    assert len(world.live(job)) == 1
    world.report(*world.live(job), status="failed")
    world.deploy(everywhere(type="sysbatch", meta={"again": "1"}))
    assert len(world.live(job)) == 1


def test_sysbatch_runs_once_per_node_and_version() -> None:
    world = cluster("a", "b")
    job = make_job("sweep", type="sysbatch")
    world.deploy(job)
    world.report(*world.live(job), status="complete")
    assert world.run(job, "node-update").plan is None
    world.add_nodes(make_node("c"))
    world.run(job, "node-update")
    assert node_ids(world, job) == ["c"]
    world.deploy(make_job("sweep", type="sysbatch", meta={"v": "2"}))
    assert node_ids(world, job) == ["a", "b", "c"]


def test_stopping_a_system_job_stops_it_everywhere() -> None:
    world = cluster()
    job = everywhere()
    world.deploy(job)
    world.stop(job)
    decision = world.run(job, "job-deregister")
    assert world.live(job) == []
    assert decision.annotations.desired_tg_updates == {"group": DesiredUpdates(stop=3)}


def test_a_stopped_allocation_is_replaced_on_its_node_in_the_same_plan() -> None:
    world = cluster()
    job = everywhere()
    world.deploy(job)
    stopped = next(a for a in world.live(job) if a.node_id == "a")
    world.transition([stopped], migrate=True)
    (placed,) = world.run(job, "alloc-stop").plan.placements
    assert (placed.node_id, placed.previous_allocation) == ("a", stopped.id)
    assert node_ids(world, job) == ["a", "b", "c"]
