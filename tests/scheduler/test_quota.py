"""Scheduling under quotas: accounting, blocking, and never producing a plan that would be rejected."""

import random
from typing import Any

import msgspec
import pytest

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.operator import PreemptionConfig
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import RequestedDevice, Resources
from nomadpy.models.jobs.task import Task
from nomadpy.models.quotas.limits import limits
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec
from nomadpy.scheduler.decision import Decision
from nomadpy.scheduler.schedule import schedule_batch
from nomadpy.state.tables import namespaces, quotas
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)


def limit(world: World, *shared: str, **allowed: Any) -> None:
    """Give the default namespace, and others, a quota with these limits."""
    region = QuotaLimit(region="global", region_limit=QuotaResources(**allowed))
    with world.transaction() as tx:
        quotas.upsert(tx, [QuotaSpec(name="small", limits=[region])])
        namespaces.upsert(
            tx, [Namespace(name=name, quota="small") for name in ("default", *shared)]
        )


@pytest.fixture
def world() -> World:
    new_world = World()
    new_world.add_nodes(make_node("n1"), make_node("n2"))
    return new_world


def reasons(decision: Decision) -> list[str]:
    (metric,) = decision.failed_tg_allocs.values()
    return metric.quota_exhausted or []


def test_over_quota_placement_blocks_and_reports_usage(world: World) -> None:
    limit(world, cpu=1200)
    job = make_job("web", make_group(count=4))
    decision = world.deploy(job)
    assert len(world.live(job)) == 2
    assert reasons(decision) == ["small: cpu exhausted (1500 needed > 1200 limit, 1000 used)"]
    assert decision.queued == {"group": 2}
    (blocked,) = decision.created
    assert (blocked.status, blocked.quota_limit_reached) == ("blocked", "small")
    assert (blocked.escaped_computed_class, blocked.class_eligibility) == (False, None)


def test_the_rest_is_placed_once_the_quota_is_higher(world: World) -> None:
    limit(world, allocations=1)
    job = make_job("web", make_group(count=3))
    world.deploy(job)
    limit(world, allocations=0)
    world.run(job, "queued-allocs")
    assert len(world.live(job)) == 3


@pytest.mark.parametrize(
    ("allowed", "placed"),
    [
        ({"cpu": -1}, 0),
        ({"memory_mb": 600}, 2),
        ({"memory_max_mb": 600}, 2),
        ({"allocations": -1}, 0),
        ({"cores": -1}, 3),
        ({"devices": [RequestedDevice(name="gpu", count=-1)]}, 3),
        ({"cpu": 0, "memory_mb": None}, 3),
    ],
)
def test_zero_is_unlimited_and_negative_allows_nothing(
    world: World, allowed: dict[str, Any], placed: int
) -> None:
    limit(world, **allowed)
    job = make_job("web", make_group(count=3))
    world.deploy(job)
    assert len(world.live(job)) == placed


def test_namespaces_share_a_quota(world: World) -> None:
    limit(world, "other", cpu=1000)
    job = make_job("web", make_group(count=1))
    other = msgspec.structs.replace(job, namespace="other")
    world.deploy(job)
    world.register(other)
    evaluation = msgspec.structs.replace(world.evaluation(other), namespace="other")
    world.apply(world.decide(evaluation))
    late = make_job("late")
    assert reasons(world.deploy(late)) == [
        "small: cpu exhausted (1500 needed > 1000 limit, 1000 used)"
    ]


def test_a_rolling_update_continues_within_a_full_quota(world: World) -> None:
    limit(world, cpu=1000, allocations=2)
    job = make_job("web", make_group(count=2, update=rolling(2)))
    world.deploy(job)
    tasks = [make_task(env={"version": "2"})]
    decision = world.deploy(make_job("web", make_group(count=2, update=rolling(2), tasks=tasks)))
    assert decision.failed_tg_allocs == {}
    assert {alloc.job.version for alloc in world.live(job) if alloc.job} == {1}


def test_over_quota_update_keeps_running_allocations(world: World) -> None:
    limit(world, cpu=1000)
    job = make_job("web", make_group(count=2))
    world.deploy(job)
    before = world.live(job)
    decision = world.deploy(make_job("web", make_group(count=2, tasks=[make_task(cpu=700)])))
    # One is replaced, which leaves no quota to replace the other.
    assert len(world.live(job)) == 2
    assert sum(alloc in before for alloc in world.live(job)) == 2
    assert reasons(decision) == ["small: cpu exhausted (1200 needed > 1000 limit, 500 used)"]


def test_quota_does_not_trigger_preemption(world: World) -> None:
    world.configure(preemption_config=PreemptionConfig(service_scheduler_enabled=True))
    limit(world, cpu=8000)
    low = make_job("low", make_group(count=16), priority=10)
    world.deploy(low)
    assert reasons(world.deploy(make_job("high", priority=90))) == [
        "small: cpu exhausted (8500 needed > 8000 limit, 8000 used)"
    ]
    assert len(world.live(low)) == 16
    # With quota left but no node capacity, preemption works as usual.
    limit(world, cpu=8500)
    world.run(make_job("high", priority=90))
    assert len(world.live(low)) == 15


def test_plans_of_one_batch_count_those_before_them(world: World) -> None:
    limit(world, cpu=1000)
    jobs = [world.register(make_job(name)) for name in ("a", "b", "c")]
    decisions = schedule_batch(
        [world.evaluation(job) for job in jobs],
        world.snapshot,
        now_ns=world.now,
        entropy=world.entropy,
        table=world.table,
    )
    plans = [decision.plan for decision in decisions if isinstance(decision, Decision)]
    assert [plan is not None and len(plan.placements) for plan in plans] == [1, 1, False]


def test_gang_is_not_partially_placed(world: World) -> None:
    limit(world, allocations=2)
    job = make_job("gang", make_group(count=3), all_at_once=True)
    decision = world.deploy(job)
    assert world.live(job) == []
    assert decision.queued == {"group": 3}
    assert decision.created[0].quota_limit_reached == "small"


def test_a_system_job_stays_off_the_nodes_beyond_its_quota(world: World) -> None:
    limit(world, allocations=1)
    job = make_job("agent", type="system")
    decision = world.deploy(job)
    assert len(world.live(job)) == 1
    assert reasons(decision) == ["small: allocations exhausted (2 needed > 1 limit, 1 used)"]


def test_reserved_cores_count_as_cores_not_mhz(world: World) -> None:
    limit(world, cpu=1, cores=3)
    tasks: list[Task] = [make_task(resources=Resources(cores=2, memory_mb=10))]
    job: Job = make_job("cores", make_group(count=2, tasks=tasks))
    assert reasons(world.deploy(job)) == ["small: cores exhausted (4 needed > 3 limit, 2 used)"]
    assert world.snapshot.use_of_quota("small")["cores"] == 2


def test_unlimited_memory_exceeds_any_limit(world: World) -> None:
    world.configure(memory_oversubscription_enabled=True)
    limit(world, memory_max_mb=10_000)
    tasks = [make_task(resources=Resources(cpu=10, memory_mb=10, memory_max_mb=-1))]
    assert reasons(world.deploy(make_job("greedy", make_group(tasks=tasks)))) == [
        "small: memory_max exhausted (no limit needed > 10000 limit, 0 used)"
    ]


def test_memory_that_is_allowed_later_is_given_to_running_tasks_only_within_the_quota(
    world: World,
) -> None:
    limit(world, memory_max_mb=700)
    tasks = [make_task(resources=Resources(cpu=10, memory_mb=100, memory_max_mb=400))]
    job = make_job("web", make_group(count=2, tasks=tasks))
    world.deploy(job)
    world.configure(memory_oversubscription_enabled=True)
    world.deploy(msgspec.structs.replace(job, priority=51))
    assert len(world.live(job)) == 2
    assert world.snapshot.use_of_quota("small")["memory_max"] == 500


def test_job_blocked_on_capacity_and_quota_is_woken_by_either(world: World) -> None:
    limit(world, allocations=1)
    large = make_group("large", tasks=[make_task(cpu=100_000)])
    decision = world.deploy(make_job("web", large, make_group("many", count=2)))
    assert set(decision.failed_tg_allocs) == {"many", "large"}
    (waiting,) = decision.created
    assert waiting.quota_limit_reached == "small"
    assert waiting.escaped_computed_class or waiting.class_eligibility


@pytest.mark.parametrize("seed", range(12))
def test_no_plan_ever_exceeds_a_quota_or_is_rejected_by_one(seed: int) -> None:
    """World.apply fails on a rejected plan, because the scheduler would retry it forever."""
    rng = random.Random(seed)
    world = World(seed)
    world.add_nodes(*(make_node(f"n{number}", cpu=2500) for number in range(4)))
    preempt_all = PreemptionConfig(service_scheduler_enabled=True, system_scheduler_enabled=True)
    world.configure(preemption_config=preempt_all)
    limit(world, cpu=3000)
    waited = 0
    for _ in range(60):
        roll = rng.random()
        name = rng.choice("abcdef")
        if roll < 0.15:
            limit(
                world,
                cpu=rng.randrange(0, 6000),
                memory_max_mb=rng.choice([0, 1500]),
                allocations=rng.choice([0, 0, 5]),
            )
            continue
        if roll < 0.25:
            more = rng.random() < 0.5
            world.configure(preemption_config=preempt_all, memory_oversubscription_enabled=more)
            continue
        before = world.snapshot.use_of_quota("small")
        if roll < 0.4:
            live = [alloc for alloc in world.snapshot.allocs() if not terminal(alloc)]
            if live:
                status = rng.choice(["complete", "failed"])
                world.report(*rng.sample(live, min(2, len(live))), status=status)
            continue
        resources = Resources(
            cpu=rng.choice([200, 400, 900]),
            memory_mb=100,
            memory_max_mb=rng.choice([0, 300]),
        )
        job = make_job(
            name,
            make_group(count=rng.randrange(0, 6), tasks=[make_task(resources=resources)]),
            type="system" if name == "f" else "service",
            priority=10 + 15 * "abcdef".index(name),
            all_at_once=name == "e",
        )
        waited += "small" in [
            evaluation.quota_limit_reached for evaluation in world.deploy(job).created
        ]
        after = world.snapshot.use_of_quota("small")
        quota = world.snapshot.quota("small")
        assert quota is not None
        for bound in limits(quota):
            assert after.get(bound.name, 0) <= max(bound.most, before.get(bound.name, 0))
        world.check()
    assert waited
