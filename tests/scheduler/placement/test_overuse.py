"""Placement, rebalancing and pool autoscaling count what tasks use above their reservations."""

import random

import msgspec
import pytest

from nomadpy.feature_state.node_pool_scaling.node_needs import fits_elsewhere, removable_load
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.nodes.outside_load import OVERUSE_ATTRIBUTE, Load
from nomadpy.models.nodes.overuse import format_overuse, key_of, parse_overuse
from nomadpy.models.scheduling.what_if import RebalanceRequest
from nomadpy.scheduler.explain.rebalance import rebalance
from nomadpy.scheduler.placement.outside_load import warnings_of
from tests.support.scheduler.scheduling_world import (
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
)

RESERVED_MB = 64


def hosts(*names, memory=1000):
    world = World()
    world.configure(memory_oversubscription_enabled=True)
    world.add_nodes(*(make_node(name, memory=memory) for name in names))
    return world


def service(name, *, count=1, version=1, on="", memory=RESERVED_MB, memory_max=-1):
    """Return a job with the resources of a Compose service that sets none."""
    resources = Resources(cpu=10, memory_mb=memory, memory_max_mb=memory_max)
    task = make_task(resources=resources, env={"VERSION": str(version)})
    constraints = [constraint("${node.unique.name}", "=", on)] if on else None
    return make_job(name, make_group(count=count, tasks=[task]), constraints=constraints)


def report(world, used_mb):
    """Have each node report its allocations' overuse, given the memory that each job's use."""
    for node in world.snapshot.nodes():
        overuse = {
            key_of(alloc.id): Load(memory=used_mb[alloc.job_id] - RESERVED_MB)
            for alloc in world.snapshot.allocs_by_node(node.id)
            if alloc.desired_status == "run" and used_mb.get(alloc.job_id, 0) > RESERVED_MB
        }
        attributes = node.attributes | {OVERUSE_ATTRIBUTE: format_overuse(overuse)}
        world.add_nodes(msgspec.structs.replace(node, attributes=attributes))


def nodes_of(world, job):
    return sorted(alloc.node_id for alloc in world.live(job))


def test_a_job_avoids_the_node_that_a_task_has_filled():
    world = hosts("a", "b")
    world.deploy(service("hungry", on="a"))
    report(world, {"hungry": 800})
    job = service("next", memory=300, memory_max=0)
    world.deploy(job)
    assert nodes_of(world, job) == ["b"]


def test_a_job_that_fits_nowhere_else_is_placed_with_a_warning():
    world = hosts("a")
    world.deploy(service("hungry"))
    report(world, {"hungry": 800})
    job = service("next", memory=300, memory_max=0)
    [warning] = warnings_of(world.deploy(job).plan.placements)
    assert nodes_of(world, job) == ["a"]
    assert "a lacks free memory, because 736 MiB is in use above tasks' reservations" in warning


def test_more_instances_are_expected_to_use_what_the_first_does():
    world = hosts("a", "b", "c", "d")
    world.deploy(service("filler", on="d", memory=500, memory_max=0))
    world.deploy(service("hungry", on="a"))
    report(world, {"hungry": 600})
    job = service("hungry", count=3)
    world.deploy(job)
    assert nodes_of(world, job) == ["a", "b", "c"]


def test_a_new_version_avoids_a_node_that_fits_only_its_reservation():
    world = hosts("a", "b", "c")
    world.deploy(service("filler", on="b", memory=700, memory_max=0))
    world.deploy(service("hungry", on="a"))
    report(world, {"hungry": 600})
    job = service("hungry", version=2)
    decision = world.deploy(job)
    assert nodes_of(world, job) in (["a"], ["c"])
    assert warnings_of(decision.plan.placements) == []


def test_a_new_version_can_take_the_memory_of_the_one_that_it_replaces():
    world = hosts("a")
    world.deploy(service("hungry"))
    report(world, {"hungry": 900})
    assert warnings_of(world.deploy(service("hungry", version=2)).plan.placements) == []


def most_memory_in_use(seed, *, is_ignored):
    """Deploy four services of 400 MiB and sixteen of 50 MiB one by one on three hosts of 1,200 MiB."""
    world = hosts("a", "b", "c", memory=1200)
    world.configure(memory_oversubscription_enabled=True, ignore_outside_load=is_ignored)
    sizes = [400] * 4 + [50] * 16
    random.Random(seed).shuffle(sizes)
    used_mb = {}
    for number, size in enumerate(sizes):
        world.deploy(service(f"s{number}"))
        used_mb[f"s{number}"] = size
        report(world, used_mb)
    allocs = (world.snapshot.allocs_by_node(name) for name in "abc")
    return max(sum(used_mb[alloc.job_id] for alloc in on_node) for on_node in allocs)


@pytest.mark.parametrize("seed", range(8))
def test_services_without_reservations_exhaust_no_host_in_any_order(seed):
    assert most_memory_in_use(seed, is_ignored=False) <= 1200


def test_control_they_do_by_reservations_alone():
    assert most_memory_in_use(0, is_ignored=True) > 1200


def test_services_that_keep_to_their_reservations_are_still_packed():
    world = hosts("a", "b", "c")
    jobs = [service(f"s{number}", memory=200, memory_max=0) for number in range(5)]
    for job in jobs:
        world.deploy(job)
    assert len({node for job in jobs for node in nodes_of(world, job)}) == 1


def crowded():
    world = hosts("a")
    for name in ("first", "second", "small"):
        job = service(name)
        world.deploy(job)
        world.report(*world.live(job))
    world.add_nodes(make_node("b", memory=1000))
    report(world, {"first": 550, "second": 550})
    return world


def test_rebalancing_moves_one_of_the_tasks_that_overload_a_node():
    world = crowded()
    proposal = rebalance(
        world.snapshot, RebalanceRequest(), entropy=world.entropy, now_ns=world.now
    )
    assert proposal.goal == "relieve"
    assert [(move.job_id in ("first", "second"), move.to_node) for move in proposal.moves] == [
        (True, "b")
    ]


@pytest.mark.parametrize(("used_mb", "fits"), [(300, True), (600, False)])
def test_a_pool_keeps_a_node_whose_work_would_exhaust_another(used_mb, fits):
    world = hosts("a", "b")
    world.deploy(service("filler", on="b", memory=500, memory_max=0))
    world.deploy(service("hungry"))
    report(world, {"hungry": used_mb})
    node = world.snapshot.node("a")
    assert removable_load(world.snapshot, node) == used_mb / 1000
    assert fits_elsewhere(world.snapshot, node, now_ns=world.now, entropy=world.entropy) == fits


@pytest.mark.parametrize(
    "text", ["", ":", "a:b c", "x:memory=-1", "x:memory=" + "9" * 99, " " * 999]
)
def test_a_malformed_report_counts_as_none(text):
    assert not any(map(any, parse_overuse(text).values()))
