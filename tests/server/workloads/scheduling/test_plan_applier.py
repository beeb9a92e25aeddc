"""Plans are checked against the latest state. Valid parts are committed, and the rest is retried."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.fsm.commands import NodeEligibility, NodeStatus, PlanResults
from nomadpy.models.calls import JobDeregister
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop, Plan, PlanOutcome
from nomadpy.rpc.methods import jobs, nodes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import DefiniteError, IndefiniteError
from nomadpy.scheduler.schedule import schedule
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier, check_plan, split_plan
from tests.support.server.server_world import FakeNode, World, job, running

ENTROPY = SeededEntropy("plans")


async def planned(world: World, spec: dict[str, Any]) -> Plan:
    """Return the plan that a worker would compute now, without submitting it."""
    response = await world.register(spec)
    return plan_of(world, response["EvalID"])


def plan_of(world: World, eval_id: str) -> Plan:
    evaluation = world.state.eval(eval_id)
    assert evaluation is not None
    decision = schedule(evaluation, world.state, now_ns=1, entropy=ENTROPY)
    assert decision.plan is not None
    return decision.plan


async def submit(world: World, *plans: Plan) -> list[PlanOutcome]:
    applier = world.leader.server.applier
    return list(await asyncio.gather(*(applier.submit(plan) for plan in plans)))


def live(node: FakeNode) -> list[str]:
    return sorted(a.name for a in node.wanted())


async def test_valid_plan_is_committed_with_its_evaluations() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        plan = await planned(world, job(count=2))
        (outcome,) = await submit(world, plan)
        assert (outcome.complete, outcome.rejected_nodes, outcome.refresh_index) == (True, [], 0)
        assert live(node) == ["web.group[0]", "web.group[1]"]
        evaluation = world.state.eval(plan.eval_id)
        assert evaluation is not None
        assert (evaluation.status, evaluation.modify_index) == ("complete", outcome.index)


async def test_one_of_two_conflicting_plans_commits_and_the_other_retries() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        plans = [await planned(world, job(f"big-{n}", cpu=1500)) for n in range(2)]
        first, second = await submit(world, *plans)
        assert first.complete
        assert not second.complete
        assert second.rejected_nodes == [node.id]
        assert second.refresh_index >= first.index
        assert live(node) == ["big-0.group[0]"]
        # The evaluation stays open, so that the worker retries.
        assert world.state.eval(plans[1].eval_id).status == "pending"  # type: ignore[union-attr]


async def test_plans_that_touch_different_nodes_share_one_entry() -> None:
    async with running(schedulers=0) as world:
        nodes = [await world.node(f"n{number}") for number in range(3)]
        plans = [
            await planned(world, pinned(f"on-{number}", node)) for number, node in enumerate(nodes)
        ]
        outcomes = await submit(world, *plans)
        assert all(o.complete for o in outcomes)
        assert len({o.index for o in outcomes}) == 1


async def test_small_plans_on_one_node_share_an_entry() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        plans = [await planned(world, job(f"small-{n}")) for n in range(3)]
        outcomes = await submit(world, *plans)
        assert all(o.complete for o in outcomes)
        assert len({o.index for o in outcomes}) == 1
        assert len(live(node)) == 3


async def test_the_part_on_nodes_that_still_fit_is_kept() -> None:
    async with running(schedulers=0) as world:
        node_a, node_b = await world.node("n0"), await world.node("n1")
        plan = await planned(world, job(count=2, cpu=1500))
        assert {a.node_id for a in plan.placements} == {node_a.id, node_b.id}
        rival = await planned(world, pinned("rival", node_b, cpu=1500))
        first, second = await submit(world, rival, plan)
        assert first.complete
        assert (second.complete, second.rejected_nodes) == (False, [node_b.id])
        assert len(live(node_a)) == 1
        assert live(node_b) == ["rival.group[0]"]


async def test_gang_is_placed_atomically() -> None:
    async with running(schedulers=0) as world:
        node_a, node_b = await world.node("n0"), await world.node("n1")
        plan = await planned(world, job(count=2, cpu=1500, AllAtOnce=True))
        assert plan.all_at_once
        rival = await planned(world, pinned("rival", node_b, cpu=1500))
        _, outcome = await submit(world, rival, plan)
        assert not outcome.complete
        assert live(node_a) == []


@pytest.mark.parametrize("change", ["down", "ineligible", "gone"])
async def test_nothing_is_placed_on_a_node_that_left_in_the_meantime(change: str) -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        plan = await planned(world, job())
        core = world.leader.server.core
        if change == "down":
            await core.propose(NodeStatus(node_id=node.id, status="down"))
        elif change == "ineligible":
            await core.propose(NodeEligibility(node_id=node.id, eligibility="ineligible"))
        else:
            await world.write(nodes.PURGE, node.id)
        (outcome,) = await submit(world, plan)
        assert (outcome.complete, outcome.rejected_nodes) == (False, [node.id])
        assert world.state.allocs_by_job("default", "web") == []


async def test_in_place_update_succeeds_on_an_ineligible_node() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        await submit(world, await planned(world, job(Meta={"v": "1"})))
        # The priority can be changed without a new task.
        plan = await planned(world, job(Meta={"v": "1"}, Priority=70))
        assert [a.id for a in plan.placements] == [a.id for a in node.allocs()]
        await world.leader.server.core.propose(
            NodeEligibility(node_id=node.id, eligibility="ineligible")
        )
        (outcome,) = await submit(world, plan)
        assert outcome.complete
        assert node.allocs()[0].job.priority == 70  # type: ignore[union-attr]


async def test_a_stop_waits_for_the_placement_that_replaces_it() -> None:
    async with running(schedulers=0) as world:
        node_a, node_b = await world.node("n0"), await world.node("n1")
        await submit(world, await planned(world, job(count=2, cpu=1500)))
        (old,) = node_a.wanted()
        (other,) = node_b.wanted()
        replacement = msgspec.structs.replace(
            other, id=ENTROPY.uuid(), previous_allocation=old.id, name=old.name
        )
        plan = Plan(
            eval_id=ENTROPY.uuid(),
            snapshot_index=world.state.index,
            placements=[replacement],
            stops=[
                AllocStop(alloc_id=old.id, node_id=node_a.id),
                AllocStop(alloc_id="unrelated", node_id=node_a.id),
            ],
        )
        part, rejected = check_plan(world.state, plan)
        assert rejected == [node_b.id]
        assert [s.alloc_id for s in part.stops] == ["unrelated"]
        assert part.placements == []


async def test_stop_frees_capacity_within_the_same_plan() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        await submit(world, await planned(world, job(cpu=1500, Meta={"v": "1"})))
        plan = await planned(world, job(cpu=1600, Meta={"v": "2"}))
        assert plan.stops
        (outcome,) = await submit(world, plan)
        assert outcome.complete
        assert len(node.wanted()) == 1


async def test_capacity_that_another_plan_frees_is_used_only_after_that_plan_commits() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        waiting = await planned(world, job("new", cpu=1500))
        await submit(world, await planned(world, job("old", cpu=1500)))
        stopping = await planned(world, job("old", cpu=1500, count=0))
        assert stopping.stops
        first, second = await submit(world, stopping, waiting)
        assert (first.complete, second.complete) == (True, True)
        assert second.index > first.index
        assert live(node) == ["new.group[0]"]


async def test_no_plan_is_checked_while_an_indefinite_write_can_still_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running(schedulers=0) as world, asyncio.TaskGroup() as group:
        node = await world.node()
        first, second = [await planned(world, job(f"big-{n}", cpu=1500)) for n in range(2)]
        core = world.leader.server.core
        propose, late_writes = core.propose, []

        async def commit_late(command: Any) -> None:
            await asyncio.sleep(1)
            await propose(command)

        async def time_out_once(command: Any, **options: Any) -> Any:
            if isinstance(command, PlanResults) and not late_writes:
                late_writes.append(group.create_task(commit_late(command)))
                raise IndefiniteError("the write timed out")
            # Entries commit in the order in which they were proposed.
            await asyncio.gather(*late_writes)
            return await propose(command, **options)

        monkeypatch.setattr(core, "propose", time_out_once)
        with pytest.raises(IndefiniteError):
            await submit(world, first)
        (outcome,) = await submit(world, second)
        assert outcome.rejected_nodes == [node.id]
        assert live(node) == ["big-0.group[0]"]


async def test_plan_for_a_purged_job_is_rejected_with_a_reason() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        plan = await planned(world, job())
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        (outcome,) = await submit(world, plan)
        assert not outcome.complete
        assert outcome.refresh_index > plan.snapshot_index
        assert live(node) == []


async def test_plan_for_a_purged_job_does_not_apply_to_its_namesake() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        plan = await planned(world, job(count=2))
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        await world.register(job(count=1, cpu=200))
        (outcome,) = await submit(world, plan)
        assert not outcome.complete
        assert live(node) == []


async def test_the_plan_of_the_higher_priority_is_applied_first() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        low = await planned(world, job("low", cpu=1500, Priority=10))
        high = await planned(world, job("high", cpu=1500, Priority=90))
        first, second = await submit(world, low, high)
        assert (first.complete, second.complete) == (False, True)
        assert live(node) == ["high.group[0]"]


async def test_losing_quorum_fails_the_current_and_queued_plans() -> None:
    async with running(3, schedulers=0) as world:
        await world.node()
        plans = [await planned(world, job(f"small-{n}")) for n in range(2)]
        old = world.leading
        world.cluster.network.partition([old.name], [s.name for s in world.servers if s is not old])
        assert old.process is not None
        applier = old.process.server.applier
        results = await asyncio.gather(
            *(applier.submit(plan) for plan in plans), return_exceptions=True
        )
        assert all(isinstance(r, (Exception, asyncio.CancelledError)) for r in results)
        assert len(applier) == 0


async def test_stopped_applier_leaves_no_plan_waiting() -> None:
    async with running(schedulers=0) as world:
        await world.node()
        plan = await planned(world, job())
        applier = PlanApplier(world.leader.server.core)
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(_failure(applier.submit(plan)))
            await asyncio.sleep(0)
            task = group.create_task(applier.run())
            await asyncio.sleep(0)
            task.cancel()
        assert waiting.result() is not None
        assert len(applier) == 0


async def test_a_full_queue_rejects_definitely(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nomadpy.server.workloads.scheduling.plan_applier.MAX_QUEUE", 1)
    async with running(schedulers=0) as world:
        applier = PlanApplier(world.leader.server.core)
        async with asyncio.TaskGroup() as group:
            task = group.create_task(applier.submit(Plan(eval_id="a")))
            await asyncio.sleep(0)
            with pytest.raises(DefiniteError, match="plan queue is full"):
                await applier.submit(Plan(eval_id="b"))
            task.cancel()


async def test_parts_of_a_large_plan_add_up_to_it() -> None:
    async with running(schedulers=0) as world:
        for number in range(3):
            await world.node(f"n{number}")
        plan = await planned(world, job(count=10, cpu=50))
        parts = split_plan(plan, 4)
        assert [len(p.placements) for p in parts] == [4, 4, 2]
        assert [a.id for p in parts for a in p.placements] == [a.id for a in plan.placements]
        assert [bool(p.evaluations) for p in parts] == [False, False, True]
        assert split_plan(plan, 10) == [plan]


async def test_split_plans_keep_stops_with_their_replacements() -> None:
    async with running(schedulers=0) as world:
        for number in range(3):
            await world.node(f"n{number}")
        plan = await planned(world, job(count=10, cpu=50))
        old = [AllocStop(alloc_id=f"old{n}", node_id="n0", description="moved") for n in range(9)]
        placements = [
            msgspec.structs.replace(alloc, previous_allocation=f"old{number}")
            if number < 2
            else msgspec.structs.replace(alloc, preempted_allocations=["old2"])
            if number == 9
            else alloc
            for number, alloc in enumerate(plan.placements)
        ]
        plan = msgspec.structs.replace(
            plan, placements=placements, stops=old, deployment=Deployment(id="d")
        )
        parts = split_plan(plan, 4)
        assert [(len(p.placements), [s.alloc_id for s in p.stops]) for p in parts] == [
            (0, ["old3", "old4", "old5", "old6"]),
            (0, ["old7", "old8"]),
            (4, ["old0", "old1"]),
            (4, []),
            (2, ["old2"]),
        ]
        assert [bool(p.deployment) for p in parts] == [True, False, False, False, False]
        assert [bool(p.evaluations) for p in parts] == [False, False, False, False, True]
        gang = msgspec.structs.replace(plan, all_at_once=True)
        assert split_plan(gang, 4) == [gang]
        finished = msgspec.structs.replace(gang, placements=[])
        assert [len(p.stops) for p in split_plan(finished, 4)] == [4, 4, 1]


async def test_a_large_job_is_stopped_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(split_plan, "__defaults__", (4,))
    async with running(schedulers=0) as world:
        node = await world.node()
        await submit(world, await planned(world, job(count=10, cpu=50)))
        assert len(node.wanted()) == 10
        plan = await planned(world, job(count=0, cpu=50))
        before = world.state.index
        (outcome,) = await submit(world, plan)
        assert outcome.complete
        assert outcome.index == before + 3
        assert node.wanted() == []


async def test_large_plan_is_complete_after_its_last_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(split_plan, "__defaults__", (4,))
    async with running(schedulers=0) as world:
        node = await world.node()
        plan = await planned(world, job(count=10, cpu=50))
        before = world.state.index
        (outcome,) = await submit(world, plan)
        assert outcome.complete
        assert outcome.index == before + 3
        assert len(node.wanted()) == 10
        evaluation = world.state.eval(plan.eval_id)
        assert isinstance(evaluation, Evaluation)
        assert (evaluation.status, evaluation.modify_index) == ("complete", outcome.index)


def pinned(name: str, node: FakeNode, **fields: Any) -> dict[str, Any]:
    """A job that may run on one node only."""
    constraint = {"LTarget": "${node.unique.id}", "RTarget": node.id, "Operand": "="}
    return job(name, Constraints=[constraint], **fields)


async def _failure(work: Any) -> BaseException | None:
    try:
        await work
    except (Exception, asyncio.CancelledError) as error:
        return error
    return None
