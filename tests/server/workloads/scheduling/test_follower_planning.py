"""Followers that plan: when they help, what their failures cost, and conflicts between planners."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from nomadpy.models.calls import SchedulerConfigWrite
from nomadpy.models.frameworks.framework import Size
from nomadpy.models.scheduling.plan import Plan, PlanOutcome
from nomadpy.rpc.methods import operator, servers
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.placement.node_ranking import NodeRanking
from nomadpy.server.integrations.frameworks.allocator import Allocator
from nomadpy.server.workloads.scheduling.planner import Decisions, Planner
from tests.support.metric_totals import total
from tests.support.server.server_world import World, job, running


class DelayedPasses:
    """Delays the result of each pass. on_followers: the server's name for each pass that a follower began."""

    def __init__(self) -> None:
        self.follower_s = 0.2
        self.on_followers: list[str] = []


@pytest.fixture(autouse=True)
def passes(monkeypatch: pytest.MonkeyPatch) -> DelayedPasses:
    seen, decide = DelayedPasses(), Planner.decide

    async def delayed_pass(planner: Planner, *values: Any, **kwargs: Any) -> Decisions:
        decisions = await decide(planner, *values, **kwargs)
        leads = planner._core.raft.is_leader
        if not leads:
            seen.on_followers.append(planner._core.settings.name)
        await asyncio.sleep(0.2 if leads else seen.follower_s)
        return decisions

    monkeypatch.setattr(Planner, "decide", delayed_pass)
    return seen


@asynccontextmanager
async def planning_cluster(nodes: int = 3, **settings: Any) -> AsyncIterator[World]:
    async with running(3, plan_on_followers=True, evaluations_at_once=2, **settings) as world:
        for number in range(nodes):
            await world.node(f"n{number}")
        yield world


async def enqueue_together(world: World, specs: list[dict[str, Any]]) -> None:
    """Make the evaluations of these jobs ready at the same moment."""
    config = world.state.scheduler_config()
    paused = msgspec.structs.replace(config, pause_eval_broker=True)
    await world.call(operator.SET_SCHEDULER_CONFIGURATION, SchedulerConfigWrite(config=paused))
    for spec in specs:
        await world.register(spec)
    await world.call(operator.SET_SCHEDULER_CONFIGURATION, SchedulerConfigWrite(config=config))


async def burst(world: World, jobs: int = 8, **fields: Any) -> None:
    await enqueue_together(world, [job(f"j{number}", **fields) for number in range(jobs)])


def metric_total(world: World, name: str, label: str = "") -> float:
    return total(world.leader.server.core.metrics, name, label)


async def placed_once(world: World, count: int = 8, *, within_s: float = 30.0) -> None:
    await world.until(lambda: len(list(world.state.allocs())) >= count, "all", seconds=within_s)
    await world.settled()
    names = [alloc.name for alloc in world.state.allocs()]
    assert len(names) == len(set(names)) == count
    assert "failed" not in {evaluation.status for evaluation in world.state.evals()}


async def test_single_jobs_are_planned_by_the_leader_on_the_best_node(
    passes: DelayedPasses,
) -> None:
    async with planning_cluster() as world:
        for number in range(4):
            await world.evaluated((await world.register(job(f"j{number}")))["EvalID"])
        assert passes.on_followers == []
        assert len({alloc.node_id for alloc in world.state.allocs()}) == 1


@pytest.mark.parametrize("lanes", [True, False])
async def test_lanes_prevent_conflicts_and_keep_nodes_packed(
    lanes: bool, passes: DelayedPasses, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not lanes:
        monkeypatch.setattr(Lane, "weight", lambda *_: 1.0)
    async with planning_cluster(24) as world:
        await burst(world, 18, cpu=600)
        await placed_once(world, 18)
        assert len(set(passes.on_followers)) == 2
        assert (metric_total(world, "plan_conflicts") == 0) == lanes
        assert len({alloc.node_id for alloc in world.state.allocs()}) <= 6 + 2


async def test_an_affinity_outweighs_the_lane() -> None:
    async with planning_cluster(6) as world:
        affinity = {"LTarget": "${node.unique.name}", "RTarget": "n4", "Operand": "=", "Weight": 50}
        await burst(world, Affinities=[affinity])
        await placed_once(world)
        assert {alloc.node_name for alloc in world.state.allocs()} == {"n4"}


async def test_conflicts_fail_no_evaluation_and_make_no_node_ineligible(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Lane, "weight", lambda *_: 1.0)
    async with planning_cluster(12, plan_rejection_threshold=1) as world:
        await burst(world, 14, cpu=1500, Type="batch", Update=None)
        await placed_once(world, 12)
        assert metric_total(world, "plan_conflicts") > 4
        assert {node.scheduling_eligibility for node in world.state.nodes()} == {"eligible"}
        await world.node("n12")
        await world.node("n13")
        await placed_once(world, 14, within_s=5)


@pytest.mark.parametrize("fault", ["kill", "power", "partition"])
async def test_a_follower_lost_during_a_pass_delays_its_batch_briefly(
    fault: str, passes: DelayedPasses
) -> None:
    async with planning_cluster() as world:
        await burst(world)
        name = (await world.until(lambda: passes.on_followers))[0]
        (lost,) = [server for server in world.servers if server.name == name]
        if fault == "partition":
            others = [server.name for server in world.servers if server is not lost]
            world.cluster.network.partition([name], others)
        else:
            await lost.crash(power=fault == "power")
        await placed_once(world, within_s=3)
        assert metric_total(world, "worker_taken_back") == 2
        world.cluster.network.heal()
        await asyncio.sleep(3)
        await placed_once(world)


async def test_new_leader_places_pending_follower_work_once(passes: DelayedPasses) -> None:
    passes.follower_s = 4.0
    async with planning_cluster() as world:
        await burst(world)
        await world.until(lambda: passes.on_followers)
        former = world.leader
        await former.raft.transfer_leadership(None)
        await world.has_leader(not_=former)
        await asyncio.sleep(5)
        await placed_once(world)


async def test_leader_waits_for_a_slow_but_responsive_follower(passes: DelayedPasses) -> None:
    passes.follower_s = 6.0
    async with planning_cluster() as world:
        await burst(world)
        await placed_once(world)
        assert metric_total(world, "plan_submitted", "follower") == 4
        assert metric_total(world, "worker_taken_back") == 0


@pytest.mark.parametrize(
    "changed",
    [
        {"build": "other"},
        {"schedulers": 0},
        {"scheduler_types": ("batch",)},
        {"plan_on_followers": False},
    ],
)
async def test_followers_that_may_not_plan_get_nothing(
    changed: dict[str, Any], passes: DelayedPasses
) -> None:
    async with planning_cluster() as world:
        for follower in world.followers:
            core = follower.server.core
            core.settings = msgspec.structs.replace(core.settings, **changed)
        await burst(world)
        await placed_once(world, within_s=2)
        assert passes.on_followers == []


async def test_followers_that_lag_or_lack_the_method_get_nothing(
    passes: DelayedPasses, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with planning_cluster() as world:
        old, lagging = world.followers
        del old.server.router._dispatcher._handlers[servers.CHECK_PLANNER]
        wait = lagging.raft.wait_applied
        monkeypatch.setattr(
            lagging.raft, "wait_applied", lambda index, **kwargs: wait(index + 1000, **kwargs)
        )
        await burst(world, 16)
        await placed_once(world, 16, within_s=3)
        assert passes.on_followers == []
        assert metric_total(world, "worker_taken_back") == 0


async def test_only_the_leader_plans_while_frameworks_want_offers(
    passes: DelayedPasses, monkeypatch: pytest.MonkeyPatch
) -> None:
    contention = Contention([], Size(6000, 6144, 60_000), {})
    monkeypatch.setattr(Allocator, "contention", lambda _: contention)
    async with planning_cluster() as world:
        await burst(world)
        await placed_once(world)
        assert passes.on_followers == []


async def test_followers_see_the_last_plan_of_a_job_when_the_leader_plans_nothing() -> None:
    async with planning_cluster() as world:
        world.leader.server.workers.configure(on=False, types=[])
        for count in range(1, 9):
            await world.register(job(count=count))
        await placed_once(world)
        assert metric_total(world, "plan_submitted", "leader") == 0


async def test_capacity_that_was_assumed_for_a_rejected_plan_wakes_the_rest_of_its_batch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as world:
        node = await world.node()
        applier = world.leader.server.applier
        submit = applier.submit

        async def reject_large(plan: Plan) -> PlanOutcome:
            if plan.placements[0].job_id == "large":
                return PlanOutcome(complete=False, index=1, rejected_nodes=[node.id])
            return await submit(plan)

        monkeypatch.setattr(applier, "submit", reject_large)
        await enqueue_together(world, [job("large", cpu=1500), job("small", cpu=600)])
        await world.until(node.wanted, "the small job", seconds=5)


@pytest.mark.parametrize("checked", [True, False])
async def test_a_small_lane_does_not_put_the_instances_of_a_service_on_one_node(
    checked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not checked:
        monkeypatch.setattr(NodeRanking, "lane_has", lambda *_: True)
    async with planning_cluster(10) as world:
        await world.register(job("base", cpu=1400, memory=1400, Type="system"))
        await world.settled()
        await burst(world, count=10, cpu=20, memory=16)
        await world.settled()
        placements = {(alloc.job_id, alloc.node_id) for alloc in world.state.allocs()}
        assert (len(placements) == 9 * 10) == checked
