"""Placement avoids outside load, but never leaves a job unplaced or evicts anything because of it."""

import random

import msgspec
import pytest

from nomadpy.models.cluster.operator import SCHEDULER_ALGORITHMS, PreemptionConfig
from nomadpy.models.jobs.constraint import Affinity, Spread
from nomadpy.models.jobs.job import EphemeralDisk, Job
from nomadpy.models.nodes.outside_load import Load, format_load, parse_load
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.scheduler.placement.outside_load import warnings_of
from nomadpy.scheduler.schedule import schedule
from tests.support.scheduler.loaded_clusters import (
    random_cluster,
    random_job,
    report_load,
    with_load,
)
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
)


def hosts(**loads: dict[str, int]) -> World:
    world = World()
    for name, amounts in loads.items():
        node = make_node(name, memory=16_000)
        world.add_nodes(with_load(node, **amounts) if amounts else node)
    return world


def big(name: str = "big", count: int = 1, memory: int = 8000, **fields) -> Job:
    group = make_group(
        count=count,
        tasks=[make_task(cpu=1000, memory=memory)],
        ephemeral_disk=EphemeralDisk(size_mb=10_000),
    )
    return make_job(name, group, **fields)


def nodes_of(world: World, job: Job) -> list[str]:
    return sorted(alloc.node_id for alloc in world.live(job))


PREFERS_A = [Affinity(l_target="${node.unique.name}", r_target="a", operand="=", weight=100)]


@pytest.mark.parametrize("algorithm", SCHEDULER_ALGORITHMS)
@pytest.mark.parametrize("load", [{"memory": 14_200}, {"cpu": 3500}, {"disk": 100_000}])
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"affinities": PREFERS_A},
        {"spreads": [Spread(attribute="${node.unique.id}", weight=100)]},
    ],
)
def test_job_avoids_a_host_without_real_capacity(algorithm, load, fields) -> None:
    world = hosts(a=load, b={})
    world.configure(scheduler_algorithm=algorithm)
    job = big(count=2, **fields)
    world.deploy(job)
    assert nodes_of(world, job) == ["b", "b"]
    assert [alloc.desired_description for alloc in world.live(job)] == ["", ""]


def test_setting_turns_it_off() -> None:
    world = hosts(a={"memory": 14_200}, b={})
    world.configure(ignore_outside_load=True)
    world.deploy(big())
    (alloc,) = world.live(big())
    assert (alloc.node_id, alloc.desired_description) == ("a", "")


@pytest.mark.parametrize("algorithm", ["binpack", "spread"])
def test_idle_host_wins_when_both_have_room(algorithm) -> None:
    world = hosts(a={"memory": 4000}, b={})
    world.configure(scheduler_algorithm=algorithm)
    world.deploy(big())
    assert nodes_of(world, big()) == ["b"]


@pytest.mark.parametrize("kind", ["service", "batch", "system", "sysbatch"])
def test_job_that_fits_only_by_reservations_is_placed_with_a_warning(kind) -> None:
    world = hosts(a={"memory": 14_200})
    decision = world.deploy(big(type=kind))
    (alloc,) = world.live(big())
    cause = "a lacks free memory, because 14,200 MiB is in use outside the cluster"
    assert cause in alloc.desired_description
    (warning,) = warnings_of(decision.plan.placements)
    assert cause in warning


def test_only_the_allocations_that_overload_a_node_get_the_warning() -> None:
    world = hosts(a={"memory": 7000}, b={"memory": 7000})
    job = big(count=8, memory=4000)
    world.deploy(job)
    for node in "ab":
        warned = [bool(a.desired_description) for a in world.live(job) if a.node_id == node]
        assert warned == [False, False, True, True]


def test_last_resort_prefers_a_cpu_shortage_and_then_the_smallest_one() -> None:
    world = hosts(a={"memory": 9000}, b={"cpu": 4000}, c={"cpu": 3500}, d={"disk": 100_000})
    world.deploy(big())
    assert nodes_of(world, big()) == ["c"]


def test_running_work_is_neither_moved_nor_preempted() -> None:
    world = hosts(a={})
    world.configure(preemption_config=PreemptionConfig(service_scheduler_enabled=True))
    low = big("low", priority=10)
    world.deploy(low)
    world.report(*world.live(low))
    report_load(world, "a", memory=7000)
    assert world.run(low, "node-update").plan is None
    assert not world.deploy(big("high", priority=90)).plan.stops
    assert nodes_of(world, low) == nodes_of(world, big("high")) == ["a"]


def test_report_reranks_its_node_and_keeps_the_cache() -> None:
    world = hosts(a={}, b={})
    first, second = big("first", memory=1000), big("second", memory=1000)
    world.deploy(first)
    view = world.table.view(first)
    report_load(world, "a", memory=14_500)
    world.deploy(second)
    assert (nodes_of(world, first), nodes_of(world, second)) == (["a"], ["b"])
    assert world.table.view(second) is view


@pytest.mark.parametrize("seed", range(25))
def test_cache_and_setting_never_change_what_fits(seed: int) -> None:
    rng = random.Random(seed)
    world = random_cluster(rng)
    for number in range(4):
        node = rng.choice(list(world.snapshot.nodes()))
        report_load(world, node.id, cpu=rng.randrange(3000), memory=rng.randrange(4000))
        job = world.register(random_job(rng, f"late{number}"))
        evaluation, snapshot = world.evaluation(job), world.snapshot
        cached, fresh = (
            schedule(evaluation, snapshot, now_ns=world.now, entropy=SeededEntropy(1), table=table)
            for table in (world.table, None)
        )
        assert cached == fresh
        config = snapshot.scheduler_config()
        world.configure(**msgspec.structs.asdict(config) | {"ignore_outside_load": True})
        assert world.decide(evaluation).queued == cached.queued
        world.configure(**msgspec.structs.asdict(config))
        world.run(job)


def test_explanation_has_the_warning_and_each_node_s_load() -> None:
    world = hosts(a={"memory": 14_200})
    job = world.register(big())
    world.run(job)
    explanation = explain_job(job, world.snapshot, world.entropy)
    (group,) = explanation.groups
    assert "14,200 MiB" in group.allocs[0].warning
    assert group.nodes[0].overloads == "memory"
    memory = explanation.loads[0].resources[1]
    assert (memory.capacity, memory.reserved, memory.outside) == (16_000, 8000, 14_200)


def test_malformed_reports_count_as_no_load() -> None:
    assert parse_load(format_load(Load(1, 2, 3))) == Load(1, 2, 3)
    assert parse_load("cpu=-1,memory=²,gpu=4,disk=7,=,memory=" + "9" * 5000) == Load(disk=7)
    rng = random.Random(1)
    pieces = ["cpu", "memory", "disk", "=", "=", ",", "7", "-", "٣", " ", "1e9"]
    for _ in range(2000):
        assert min(parse_load("".join(rng.choices(pieces, k=8)))) >= 0
