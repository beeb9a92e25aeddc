"""How the plan applier handles preemptions when the state has changed."""

import msgspec

from nomadpy.models.calls import JobWrite, SchedulerConfigWrite
from nomadpy.models.cluster.operator import PreemptionConfig, SchedulerConfiguration
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.plan import Plan
from nomadpy.rpc.methods import jobs, operator
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.server.workloads.scheduling.plan_applier import (
    check_plan,
    evaluations_of_evicted,
    split_plan,
)
from tests.support.scheduler.preemption_world import evicted, make_world, sized
from tests.support.scheduler.scheduling_world import World
from tests.support.server.server_world import body, job, running


def test_stale_plan_does_not_revive_an_evicted_allocation() -> None:
    world = make_world("n1", "n2")
    low = sized("low", 20, 3000)
    world.deploy(low)
    changed = world.register(msgspec.structs.replace(low, priority=25))
    stale = world.decide(world.evaluation(changed))
    assert [a.name for a in stale.plan.placements] == ["low.group[0]"]
    world.deploy(sized("other", 70, 3000))
    world.deploy(sized("high", 70, 3000))
    assert evicted(world) == ["low.group[0]"]
    part, rejected = check_plan(world.snapshot, stale.plan)
    assert (part.placements, rejected) == ([], ["n1"])


class TestApplier:
    def plan(self, world: World, count: int = 1) -> tuple[Job, Job, Plan]:
        low = sized("low", 20, 3000, count=count)
        world.deploy(low)
        high = world.register(sized("high", 70, 3000, count=count))
        return low, high, world.decide(world.evaluation(high)).plan

    def test_each_preempted_job_gets_one_evaluation(self) -> None:
        world = make_world("n1", "n2")
        low, _, plan = self.plan(world, count=2)
        evaluations = evaluations_of_evicted(
            world.snapshot, plan, entropy=world.entropy, now_ns=world.now
        )
        assert [(e.job_id, e.triggered_by, e.status) for e in evaluations] == [
            (low.id, "preemption", "pending")
        ]

    def test_rejected_node_keeps_its_victims(self) -> None:
        world = make_world("n1", "n2")
        _, _, plan = self.plan(world, count=2)
        world.change_node("n1", scheduling_eligibility="ineligible")
        part, rejected = check_plan(world.snapshot, plan)
        assert rejected == ["n1"]
        assert [s.node_id for s in part.stops] == ["n2"]

    def test_terminal_allocation_is_not_evicted(self) -> None:
        world = make_world("n1")
        low, _, plan = self.plan(world)
        world.report(*world.live(low), status="complete")
        part, rejected = check_plan(world.snapshot, plan)
        assert rejected == []
        assert part.stops == []
        assert part.placements[0].preempted_allocations is None

    def test_allocation_with_raised_priority_is_not_evicted(self) -> None:
        world = make_world("n1")
        low, _, plan = self.plan(world)
        world.deploy(msgspec.structs.replace(low, priority=65))
        part, rejected = check_plan(world.snapshot, plan)
        assert (part.placements, part.stops, rejected) == ([], [], ["n1"])

    def test_eviction_stays_with_its_placement_when_a_plan_is_split(self) -> None:
        world = make_world("n1", "n2", "n3")
        _, _, plan = self.plan(world, count=3)
        parts = split_plan(plan, limit=1)
        for part in parts:
            named = [
                victim_id for alloc in part.placements for victim_id in alloc.preempted_allocations
            ]
            assert [stop.alloc_id for stop in part.stops] == named

    def test_the_table_agrees(self) -> None:
        world = make_world("n1")
        _, _, plan = self.plan(world)
        table = NodeTable()
        table.catch_up(world.snapshot)
        assert check_plan(world.snapshot, plan, table) == (plan, [])


async def test_evicted_job_is_evaluated_and_returns_when_capacity_frees_up() -> None:
    async with running() as world:
        await world.call(
            operator.SET_SCHEDULER_CONFIGURATION,
            SchedulerConfigWrite(
                config=SchedulerConfiguration(
                    scheduler_algorithm="binpack",
                    preemption_config=PreemptionConfig(service_scheduler_enabled=True),
                )
            ),
        )
        node = await world.node("n0")
        await world.register(job("low", cpu=1500, Priority=20))
        await world.sync_until([node], lambda: len(node.wanted()) == 1)
        response = await world.register(job("high", cpu=1500, Priority=80))
        await world.evaluated(response["EvalID"])
        await world.settled()
        (victim,) = world.state.allocs_by_job("default", "low")
        (winner,) = world.state.allocs_by_job("default", "high")
        assert (victim.desired_status, victim.preempted_by_allocation) == ("evict", winner.id)
        triggers = [e.triggered_by for e in world.state.evals_by_job("default", "low")]
        assert "preemption" in triggers
        blocked = [e for e in world.state.evals_by_job("default", "low") if e.status == "blocked"]
        assert len(blocked) == 1
        other = await world.node("n1")
        await world.sync_until([node, other], lambda: len(other.wanted()) == 1)
        assert other.wanted()[0].job_id == "low"


async def test_dry_run_shows_victims_without_evicting_them() -> None:
    async with running() as world:
        node = await world.node("n0")
        await world.register(job("low", cpu=1500, Priority=20))
        await world.sync_until([node], lambda: len(node.wanted()) == 1)
        spec = job("everywhere", cpu=1500, Priority=80, Type="system", Update=None)
        response = await world.call(jobs.PLAN, JobWrite(job=spec, diff=True))
        annotations = body(response)["Annotations"]
        assert [stub["Name"] for stub in annotations["PreemptedAllocs"]] == ["low.group[0]"]
        assert annotations["DesiredTGUpdates"]["group"]["Preemptions"] == 1
        assert [alloc.desired_status for alloc in node.allocs()] == ["run"]
