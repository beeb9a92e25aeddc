"""The scheduler worker: conflicts, exhausted attempts, scheduler errors and blocked evaluations."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.fsm.commands import EvalUpsert, PlanResults
from nomadpy.models.calls import JobDeregister, SchedulerConfigWrite
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import Plan, PlanOutcome
from nomadpy.rpc.methods import jobs, operator
from nomadpy.runtime.errors import ProposalTimeoutError
from nomadpy.scheduler import schedule as scheduling
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from tests.support.server.server_world import World, job, running


def by_trigger(world: World, job_id: str, trigger: str) -> list[Evaluation]:
    return [e for e in world.state.evals_by_job("default", job_id) if e.triggered_by == trigger]


async def test_conflicting_plans_are_retried_until_all_are_placed() -> None:
    async with running(schedulers=4) as world:
        nodes = [await world.node(f"n{number}") for number in range(6)]
        async with asyncio.TaskGroup() as group:
            for number in range(6):
                group.create_task(world.register(job(f"big-{number}", cpu=1500)))
        # An evaluation that lost every race is retried after a minute.
        await world.until(lambda: all(node.wanted() for node in nodes), "all", seconds=130)
        placed = sorted(a.job_id for node in nodes for a in node.wanted())
        assert placed == [f"big-{number}" for number in range(6)]


async def test_exhausted_evaluation_fails_and_creates_a_blocked_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as world:
        node = await world.node()
        applier = world.leader.server.applier
        rejected: list[Plan] = []

        async def refuse(plan: Plan) -> PlanOutcome:
            rejected.append(plan)
            nodes = sorted({a.node_id for a in plan.placements})
            return PlanOutcome(complete=False, index=1, refresh_index=1, rejected_nodes=nodes)

        monkeypatch.setattr(applier, "submit", refuse)
        response = await world.register(job())
        finished = await world.evaluated(response["EvalID"])
        assert len(rejected) == 5
        assert (finished.status, finished.status_description) == (
            "failed",
            "maximum attempts reached",
        )
        (waiting,) = by_trigger(world, "web", "max-plan-attempts")
        assert (waiting.id, waiting.status) == (finished.blocked_eval, "blocked")
        assert waiting.previous_eval == finished.id
        # Capacity has not changed, so the timer wakes it.
        monkeypatch.undo()
        await world.until(lambda: node.wanted(), "the second chance", seconds=70)
        assert world.state.eval(waiting.id).status == "complete"  # type: ignore[union-attr]


async def test_partial_commit_resets_the_attempts() -> None:
    async with running() as world:
        nodes = [await world.node(f"n{number}") for number in range(9)]
        applier = world.leader.server.applier
        submit = applier.submit
        sizes: list[int] = []

        async def one_at_a_time(plan: Plan) -> PlanOutcome:
            # Competing jobs fill all but one of each plan's nodes.
            sizes.append(len(plan.placements))
            if len(plan.placements) == 1:
                return await submit(plan)
            kept = msgspec.structs.replace(plan, placements=plan.placements[:1], evaluations=[])
            outcome = await submit(kept)
            left_out = [a.node_id for a in plan.placements[1:]]
            return PlanOutcome(
                complete=False,
                index=outcome.index,
                refresh_index=outcome.index,
                rejected_nodes=left_out,
            )

        applier.submit = one_at_a_time  # type: ignore[method-assign]
        response = await world.register(job(count=9, cpu=1500))
        finished = await world.evaluated(response["EvalID"])
        assert sizes == [9, 8, 7, 6, 5, 4, 3, 2, 1]
        assert finished.status == "complete"
        assert all(len(node.wanted()) == 1 for node in nodes)


async def test_scheduler_error_fails_only_its_evaluation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tries: list[float] = []

    def faulty(evaluation: Evaluation, *arguments: Any, **kwargs: Any) -> Any:
        if evaluation.job_id == "bad" and evaluation.triggered_by == "job-register":
            tries.append(asyncio.get_running_loop().time())
            raise ValueError("a bug")
        return original(evaluation, *arguments, **kwargs)

    original = scheduling.schedule
    monkeypatch.setattr(scheduling, "schedule", faulty)
    async with running() as world:
        node = await world.node()
        bad = await world.register(job("bad"))
        good = await world.register(job("good"))
        assert (await world.evaluated(good["EvalID"])).status == "complete"
        finished = await world.until(
            lambda: (e := world.state.eval(bad["EvalID"])) and e.status == "failed" and e,
            "the delivery limit",
            seconds=60,
        )
        assert len(tries) == 3
        assert 1.0 <= tries[1] - tries[0] < 3.0
        assert 20.0 <= tries[2] - tries[1] < 22.0
        assert finished.status_description == "evaluation reached delivery limit (3)"
        (follow_up,) = by_trigger(world, "bad", "failed-follow-up")
        assert follow_up.id == finished.next_eval
        assert 60e9 <= follow_up.wait <= 360e9
        await world.until(lambda: len(node.wanted()) == 2, "the follow-up", seconds=400)
        assert world.state.eval(follow_up.id).status == "complete"  # type: ignore[union-attr]


async def test_plan_with_a_lost_response_is_not_applied_twice() -> None:
    async with running() as world:
        node = await world.node()
        core = world.leader.server.core
        propose = core.propose
        lost: list[str] = []

        async def loses_one(command: Any, **kwargs: Any) -> Any:
            applied = await propose(command, **kwargs)
            if isinstance(command, PlanResults) and not lost:
                lost.append(command.plans[0].eval_id)
                raise ProposalTimeoutError("no answer in time")
            return applied

        core.propose = loses_one  # type: ignore[method-assign]
        response = await world.register(job(count=3))
        await world.evaluated(response["EvalID"])
        await asyncio.sleep(10)
        assert lost == [response["EvalID"]]
        assert len(node.allocs()) == 3
        assert world.leader.server.queue.broker.stats().unacked == 0
        assert world.leader.server.queue.broker.stats().delayed == 0


async def test_paused_broker_delivers_nothing_until_resumed() -> None:
    async with running() as world:
        node = await world.node()
        config = world.state.scheduler_config()
        paused = msgspec.structs.replace(config, pause_eval_broker=True)
        await world.call(operator.SET_SCHEDULER_CONFIGURATION, SchedulerConfigWrite(config=paused))
        response = await world.register(job())
        await asyncio.sleep(10)
        assert world.state.eval(response["EvalID"]).status == "pending"  # type: ignore[union-attr]
        await world.call(operator.SET_SCHEDULER_CONFIGURATION, SchedulerConfigWrite(config=config))
        assert (await world.evaluated(response["EvalID"])).status == "complete"
        assert len(node.wanted()) == 1


async def test_evaluations_rejected_by_a_full_broker_are_requeued() -> None:
    async with running(schedulers=0) as world:
        duties = world.leader.server.duties
        duties.of(EvalQueue).broker._max_pending = 2
        await world.node()
        eval_ids = [
            (await world.register(job(f"j{number}", cpu=10)))["EvalID"] for number in range(4)
        ]
        assert [duties.of(EvalQueue).broker.knows(identity) for identity in eval_ids] == [
            True,
            True,
            False,
            False,
        ]
        for _ in range(2):
            dequeued = duties.of(EvalQueue).broker.dequeue(["service"], "t", now=0.0)
            assert dequeued is not None
            done = msgspec.structs.replace(dequeued, status="complete")
            await world.leader.server.core.propose(EvalUpsert(evals=[done]))
            duties.of(EvalQueue).broker.ack(dequeued.id, "t", now=0.0, now_ns=0)
        await asyncio.sleep(61)
        assert [duties.of(EvalQueue).broker.knows(identity) for identity in eval_ids[2:]] == [
            True,
            True,
        ]


async def test_unknown_evaluation_type_does_not_block_workers() -> None:
    async with running() as world:
        await world.node()
        invalid = Evaluation(
            id=world.entropy.uuid(), type="odd", status="pending", namespace="default", job_id="x"
        )
        await world.leader.server.core.propose(EvalUpsert(evals=[invalid]))
        response = await world.register(job())
        assert (await world.evaluated(response["EvalID"])).status == "complete"


async def test_blocked_job_is_placed_when_a_node_joins() -> None:
    async with running() as world:
        response = await world.register(job())
        finished = await world.evaluated(response["EvalID"])
        assert finished.status == "complete"
        assert finished.queued_allocations == {"group": 1}
        (waiting,) = by_trigger(world, "web", "queued-allocs")
        assert (waiting.status, waiting.id) == ("blocked", finished.blocked_eval)
        node = await world.node()
        await world.until(lambda: node.wanted(), "the placement")
        assert world.state.eval(waiting.id).status == "complete"  # type: ignore[union-attr]


async def test_blocked_job_is_placed_when_another_job_stops() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("first", cpu=1500))
        await world.settled()
        second = await world.register(job("second", cpu=1500))
        assert (await world.evaluated(second["EvalID"])).failed_tg_allocs
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="first"))
        await world.settled()
        await node.obey()
        await world.until(lambda: [a.job_id for a in node.wanted()] == ["second"], "its turn")


async def test_a_blocked_evaluation_that_was_canceled_is_not_worked_on_again() -> None:
    async with running() as world:
        first = await world.register(job(cpu=1500))
        blocked_id = (await world.evaluated(first["EvalID"])).blocked_eval
        # Smaller, but there is still no node: a new evaluation waits instead.
        second = await world.register(job(cpu=100))
        newer_id = (await world.evaluated(second["EvalID"])).blocked_eval
        assert world.state.eval(blocked_id).status == "canceled"  # type: ignore[union-attr]
        await world.register(job(cpu=100, count=0))
        await world.settled()
        assert world.state.eval(newer_id).status == "canceled"  # type: ignore[union-attr]
        await world.node()
        await asyncio.sleep(5)
        await world.settled()
        for identity in (blocked_id, newer_id):
            evaluation = world.state.eval(identity)
            assert evaluation is not None
            assert evaluation.status == "canceled"


async def test_stopped_job_leaves_no_blocked_evaluation() -> None:
    async with running() as world:
        response = await world.register(job())
        waiting = (await world.evaluated(response["EvalID"])).blocked_eval
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web"))
        await world.settled()
        node = await world.node()
        await asyncio.sleep(5)
        assert node.allocs() == []
        assert world.state.eval(waiting).status == "canceled"  # type: ignore[union-attr]
