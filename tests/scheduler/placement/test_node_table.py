"""Caching nodes between scheduler passes never changes a decision."""

import weakref
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.constraint import Affinity
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import RequestedDevice, Resources
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.scheduler.capacity.plan_fit import node_plan_fits, plan_by_node
from nomadpy.scheduler.decision import Decision
from nomadpy.scheduler.placement import node_table
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.schedule import schedule, schedule_batch
from tests.scheduler.test_schedule_properties import clusters, groups
from tests.support.scheduler.gpu_nodes import with_gpus
from tests.support.scheduler.scheduling_world import (
    NAMESPACE,
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
)

ALGORITHMS = ("spread", "binpack", "gpu-aware")
STEPS = ("deploy", "stop", "fail", "node", "drop node", "new node", "scale", *ALGORITHMS)


def small_jobs() -> list[Job]:
    """Return jobs with few distinct shapes, so that they share cache entries."""
    shapes: list[tuple[str, dict[str, Any]]] = [
        ("plain", {}),
        ("racked", {"constraints": [constraint("${meta.rack}", "=", "r1")]}),
        ("fond", {"affinities": [Affinity(l_target="${meta.rack}", r_target="r2", weight=50)]}),
        ("apart", {"constraints": [constraint("", "distinct_hosts")]}),
    ]
    devices = {"apart": [RequestedDevice(name="gpu", count=1, share=300)]}
    return [
        make_job(
            f"{name}-{number}",
            make_group(
                "group",
                count=count,
                tasks=[
                    make_task(
                        resources=Resources(cpu=cpu, memory_mb=100, devices=devices.get(name))
                    )
                ],
                **fields,
            ),
            type=kind,
        )
        for name, fields in shapes
        for number, (kind, count, cpu) in enumerate(
            [("service", 3, 200), ("batch", 2, 200), ("service", 4, 450)]
        )
    ]


def decide_and_compare(world: World, job: Job, seed: int) -> Decision:
    """Return the decision, asserting that it is byte-identical with and without the cached table."""
    evaluation = world.evaluation(job)
    warm, cold = (
        schedule(
            evaluation,
            world.snapshot,
            now_ns=world.now,
            entropy=SeededEntropy(seed),
            table=table,
        )
        for table in (world.table, None)
    )
    assert msgspec.msgpack.encode(warm) == msgspec.msgpack.encode(cold)
    return warm


def step(world: World, what: str, job: Job, number: int, seed: int) -> None:
    """Apply one event to the cluster."""
    nodes = list(world.snapshot.nodes())
    if what == "deploy":
        world.register(job)
    elif what == "scale":
        group = (job.task_groups or [])[0]
        job = msgspec.structs.replace(
            job, task_groups=[msgspec.structs.replace(group, count=number % 7)]
        )
        world.register(job)
    elif what == "stop":
        if world.snapshot.job(NAMESPACE, job.id) is not None:
            world.stop(job)
    elif what == "fail":
        world.report(*world.live(job)[: number % 3], status="failed")
    elif what == "node" and nodes:
        node = nodes[number % len(nodes)]
        fields: list[dict[str, Any]] = [
            {"status": "down"},
            {"status": "ready"},
            {"scheduling_eligibility": "ineligible"},
            {"meta": {"rack": "r1"}, "computed_class": f"v1:{number}"},
        ]
        world.change_node(node.id, **fields[number % len(fields)])
    elif what == "new node":
        world.add_nodes(make_node(f"later-{number}", cpu=1000, memory=1024, meta={"rack": "r1"}))
    elif what in ALGORITHMS:
        world.configure(scheduler_algorithm=what)
    if world.snapshot.job(NAMESPACE, job.id) is not None:
        world.apply(decide_and_compare(world, job, seed))


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    nodes=clusters(),
    steps=st.lists(
        st.tuples(st.sampled_from(STEPS), st.integers(0, 11), st.integers(0, 20)), max_size=25
    ),
    seed=st.integers(0, 3),
)
def test_cached_nodes_never_change_a_decision(
    nodes: list[Node], steps: list[tuple[str, int, int]], seed: int
) -> None:
    world = World(seed)
    world.add_nodes(
        *(node if number % 3 else with_gpus(node, number + 1) for number, node in enumerate(nodes))
    )
    jobs = small_jobs()
    for at, (action, job_index, number) in enumerate(steps):
        step(world, action, jobs[job_index], number, seed + at)
    world.check()


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(nodes=clusters(), task_groups=st.lists(groups("group"), min_size=1, max_size=5))
def test_batch_matches_sequential_evaluation(
    nodes: list[Node], task_groups: list[TaskGroup]
) -> None:
    jobs = [make_job(f"job-{n}", group, type="batch") for n, group in enumerate(task_groups)]
    batched, sequential = World(1), World(1)
    for world in (batched, sequential):
        world.add_nodes(*nodes)
        for job in jobs:
            world.register(job)
    evaluations = [batched.evaluation(job) for job in jobs]
    decisions = schedule_batch(
        evaluations,
        batched.snapshot,
        now_ns=batched.now,
        entropy=SeededEntropy(5),
        table=batched.table,
    )
    entropy = SeededEntropy(5)
    for evaluation, decision in zip(evaluations, decisions, strict=True):
        assert isinstance(decision, Decision)
        single = schedule(evaluation, sequential.snapshot, now_ns=sequential.now, entropy=entropy)
        sequential.apply(single)
        assert _places(decision) == _places(single)
        assert decision.queued == single.queued
    for decision in decisions:
        assert isinstance(decision, Decision)
        batched.apply(decision)
    batched.check()
    assert decide_and_compare(batched, jobs[0], 1).plan is None


def _places(decision: Decision) -> list[Any]:
    placements = decision.plan.placements if decision.plan else []
    return [(a.name, a.node_id, a.allocated_resources, a.metrics) for a in placements]


def test_failing_job_does_not_affect_its_batch() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    good = make_job("good", make_group("group", count=1))
    world.register(good)
    invalid = msgspec.structs.replace(world.evaluation(good), type="no such")
    first, second = schedule_batch(
        [invalid, world.evaluation(good)],
        world.snapshot,
        now_ns=world.now,
        entropy=world.entropy,
        table=world.table,
    )
    assert isinstance(first, Exception)
    assert isinstance(second, Decision)
    assert second.plan is not None


def test_a_table_that_missed_changes_reads_the_state_again() -> None:
    world = World()
    world.add_nodes(make_node("a", cpu=1000, memory=1000))
    job = make_job("one", make_group("group", count=2))
    unsubscribed = NodeTable()
    assert unsubscribed.catch_up(world.snapshot)
    before = unsubscribed.view(job)
    world.deploy(job)
    assert unsubscribed.catch_up(world.snapshot)
    row = unsubscribed.row("a")
    assert row is not None
    assert row.count == 2
    assert unsubscribed.view(job) is not before


def test_missing_an_entry_that_changed_no_node_or_allocation_keeps_the_table() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    job, table = make_job("one", make_group("group")), NodeTable()
    table.catch_up(world.snapshot)
    before = table.view(job)
    world.store.advance(world.store.index + 1)
    assert table.catch_up(world.snapshot)
    assert table.view(job) is before


def test_table_never_reverts_to_an_older_snapshot() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    old = world.snapshot
    world.add_nodes(make_node("b"))
    assert world.table.catch_up(world.snapshot)
    assert not world.table.catch_up(old)
    world.table.clear()
    assert world.table.catch_up(old)


def test_change_buffer_overflow_only_causes_a_reload(monkeypatch: Any) -> None:
    monkeypatch.setattr(node_table, "FEED_LIMIT", 2)
    world = World()
    world.add_nodes(make_node("a", cpu=4000, memory=4000))
    jobs = [make_job(f"job-{n}", make_group("group", count=1)) for n in range(6)]
    assert world.table.catch_up(world.snapshot)
    for job in jobs:
        world.register(job)
        world.apply(
            schedule(world.evaluation(job), world.snapshot, now_ns=1, entropy=world.entropy)
        )
    decide_and_compare(world, jobs[0], 1)
    row = world.table.row("a")
    assert row is not None
    assert row.count == 6


def test_a_restored_state_is_read_again() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    job = make_job("one", make_group("group", count=1))
    assert world.table.catch_up(world.snapshot)
    assert len(world.table.view(job).rows) == 1
    other = World()
    other.add_nodes(make_node("b"), make_node("c"))
    other.add_nodes(make_node("d"))
    world.store.replace(other.snapshot)
    assert world.table.catch_up(world.snapshot)
    assert [row.node.id for row in world.table.view(job).rows] == ["b", "c", "d"]


@pytest.mark.slow
@settings(max_examples=80, deadline=None)
@given(nodes=clusters(), one=groups("one"), other=groups("two"))
def test_fast_plan_check_matches_the_full_check(
    nodes: list[Node], one: TaskGroup, other: TaskGroup
) -> None:
    world = World(3)
    world.add_nodes(*nodes)
    first, second = make_job("first", one), make_job("second", other)
    world.register(first)
    world.register(second)
    early = world.decide(world.evaluation(second))
    world.run(first)
    if early.plan is None:
        return
    assert world.table.catch_up(world.snapshot)
    known = {a.id for a in early.plan.placements if world.snapshot.alloc(a.id) is not None}
    for node_id, node_plan in plan_by_node(early.plan).items():
        assert world.table.plan_fits(node_id, node_plan, known) == node_plan_fits(
            world.snapshot.node(node_id), world.snapshot.allocs_by_node(node_id), node_plan
        )


def test_a_dropped_view_is_freed_immediately_with_its_rankings() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    job = make_job("one", make_group("group", count=1))
    world.register(job)
    table = NodeTable()
    schedule(world.evaluation(job), world.snapshot, now_ns=1, entropy=world.entropy, table=table)
    view = weakref.ref(table.view(job))
    table.clear()
    assert view() is None
