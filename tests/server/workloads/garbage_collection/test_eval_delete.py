"""Evaluations that an operator deletes while the broker is paused."""

from typing import Any

import msgspec
import pytest

from nomadpy.models.calls import EvalDeleteWrite, JobDeregister, SchedulerConfigWrite
from nomadpy.rpc.methods import evals, jobs, operator
from nomadpy.runtime.errors import NomadError
from nomadpy.server.workloads.garbage_collection.collector import collect
from tests.support.server.server_world import World, body, job, running


async def pause(world: World, *, paused: bool = True) -> None:
    config = msgspec.structs.replace(world.state.scheduler_config(), pause_eval_broker=paused)
    await world.call(operator.SET_SCHEDULER_CONFIGURATION, SchedulerConfigWrite(config=config))


async def delete(world: World, *eval_ids: str, **kwargs: Any) -> Any:
    call = EvalDeleteWrite(eval_ids=list(eval_ids), **kwargs)
    return body(await world.call(evals.DELETE, call))


async def test_deleted_evaluations_are_not_scheduled_after_resume() -> None:
    async with running() as world:
        node = await world.node()
        await pause(world)
        dropped = [(await world.register(job(f"j{n}")))["EvalID"] for n in range(3)]
        kept = (await world.register(job("kept")))["EvalID"]
        assert (await delete(world, *dropped[:2]))["Count"] == 2
        result = await delete(world, filter='JobID == "j2"')
        assert (result["Count"], result["Index"]) == (1, world.state.index)
        await pause(world, paused=False)
        await world.evaluated(kept)
        await world.settled()
        assert [a.job_id for a in node.wanted()] == ["kept"]
        assert world.leader.server.queue.broker.stats().ready == 0


async def test_deletion_requires_a_paused_broker() -> None:
    async with running() as world:
        with pytest.raises(NomadError, match="eval broker must be paused to delete evals"):
            await delete(world, "0" * 36)


async def test_deleted_evaluation_is_no_longer_blocked() -> None:
    async with running() as world:
        response = await world.register(job())
        blocked = (await world.evaluated(response["EvalID"])).blocked_eval
        await pause(world)
        await delete(world, blocked)
        await pause(world, paused=False)
        assert len(world.leader.server.queue.blocked) == 0
        node = await world.node()
        await world.settled()
        assert node.wanted() == []


async def test_evaluations_needed_by_a_live_job_are_kept_and_skipped_by_filters() -> None:
    async with running() as world:
        node = await world.node()
        needed = (await world.register(job()))["EvalID"]
        await world.settled()
        await node.report(*node.wanted(), status="running")
        free = (await world.register(job("free", Type="batch", Update=None)))["EvalID"]
        await world.settled()
        (done,) = [a for a in node.wanted() if a.job_id == "free"]
        await node.report(done, status="complete")
        await pause(world)
        with pytest.raises(NomadError, match=f"eval {needed} is not safe to delete"):
            await delete(world, free, needed)
        assert world.state.eval(free) is not None
        assert (await delete(world, filter='Status == "complete"'))["Count"] >= 1
        assert world.state.eval(needed) is not None
        assert world.state.eval(free) is None


@pytest.mark.parametrize(
    ("ids", "expression", "text"),
    [
        ([], "", "evals must be deleted by either ID or filter"),
        (["x"], "JobID == web", "evals cannot be deleted by both ID and filter"),
        (["x"] * 7282, "", "request includes 7282 evaluation IDs, must be 7281 or fewer"),
        (["0" * 36], "", "eval not found"),
        ([], "JobID ==", "read filter expression"),
    ],
)
async def test_request_without_a_selection_is_rejected(
    ids: list[str], expression: str, text: str
) -> None:
    async with running() as world:
        await pause(world)
        with pytest.raises(NomadError, match=text):
            await delete(world, *ids, filter=expression)


async def test_terminal_allocations_of_a_deleted_evaluation_are_collected() -> None:
    async with running() as world:
        node = await world.node()
        response = await world.register(job())
        await world.settled()
        (alloc,) = node.wanted()
        await node.report(alloc, status="running")
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web"))
        await world.settled()
        await node.report(alloc, status="complete")
        await pause(world)
        await delete(world, response["EvalID"])
        await world.register(job())
        core = world.leader.server.core
        now_ns = core.clock.now_ns()
        assert collect(world.state, core.settings, now_ns=now_ns).allocs == []
        assert collect(world.state, core.settings, now_ns=now_ns, force=True).allocs == [alloc.id]
