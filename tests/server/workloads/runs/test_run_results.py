"""A run has one result, which outlives its job and which everything else agrees with."""

import asyncio

import pytest

from nomadpy.models.calls import JobDeregister, JobDispatch, JobEvaluate, Write
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.rpc.methods import jobs, runs
from nomadpy.runtime.errors import DefiniteError, NotFoundError
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.state.tables import run_limits
from tests.support.server.alert_world import advance_clocks
from tests.support.server.run_world import (
    TIMED_OUT,
    batch,
    exit_with,
    finish,
    live,
    placed,
    retry,
    submit,
    work,
)
from tests.support.server.server_world import SECOND, body, running

YEARLY = {"Specs": ["0 0 1 1 *"]}


async def test_one_request_waits_through_the_queue_for_the_result():
    async with running() as world:
        await world.register(work())
        run = await submit(world)
        waiting = asyncio.ensure_future(world.get(runs.GET, run["ID"], wait_ns=200 * SECOND))
        assert (await world.get(runs.GET, run["ID"], wait_ns=SECOND))["State"] == "queued"
        node = await world.node()
        await placed(node)
        await asyncio.sleep(5)
        assert not waiting.done()
        await finish(node, run, 3)
        result = await asyncio.wait_for(waiting, 1)
        assert (result["State"], result["ExitCode"]) == ("failed", 3)
        assert result["Reason"] == 'task "task" exited with code 3'
        assert result["SubmitTime"] < result["StartTime"] < result["FinishTime"]


async def test_a_result_and_its_key_outlive_a_stop_garbage_collection_and_the_leader():
    async with running(3) as world:
        node = await world.node()
        await world.register(work())
        result = await finish(node, await submit(world, key="k"))
        await world.call(jobs.EVALUATE, JobEvaluate(job_id=result["RunJobID"]))
        await world.settled()
        await world.call(jobs.DEREGISTER, JobDeregister(job_id=result["RunJobID"]))
        await world.settled()
        await world.leader.server.duties.of(Garbage).sweep(force=True)
        assert not node.allocs()
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        assert await world.get(runs.GET, result["RunJobID"]) == result
        assert await submit(world, key="k") == result
        assert [run["State"] for run in await world.get(runs.LIST, "work")] == ["succeeded"]


@pytest.mark.parametrize("dependency", [{}, {"Group": "group"}])
async def test_a_timeout_fails_the_job_and_its_dependents(dependency):
    async with running() as world:
        node = await world.node()
        await world.register(batch("extract"))
        await world.register(batch("publish", DependsOn=[{"Job": "extract", **dependency}]))
        run = await world.get(runs.GET, "extract")
        result = await finish(node, run, client_description=TIMED_OUT)
        assert (result["State"], result["ExitCode"]) == ("timed_out", None)
        dependent = await world.get(runs.GET, "publish", wait_ns=10 * SECOND)
        assert dependent["State"] == "failed"
        assert TIMED_OUT in dependent["Reason"]
        assert not live(node)
        health = await world.get(jobs.HEALTH, "extract")
        assert (health["State"], health["Reason"]) == ("failed", TIMED_OUT)


async def test_running_a_plain_job_again_adds_an_attempt_and_keeps_the_first_result():
    async with running() as world:
        node = await world.node()
        await world.register(batch("once", count=2))
        first = await finish(node, await world.get(runs.GET, "once"), 0, 1)
        await world.call(jobs.EVALUATE, JobEvaluate(job_id="once", force_reschedule=True))
        await placed(node)
        second = await finish(node, await world.get(runs.GET, "once"))
        assert (second["State"], second["RetryOf"]) == ("succeeded", first["ID"])
        assert [instance["Attempts"] for instance in second["Instances"]] == [1, 2]
        assert await world.get(runs.GET, first["ID"]) == first


@pytest.mark.parametrize("purge", [False, True])
async def test_stopping_a_job_cancels_its_run_although_the_allocation_is_complete(purge):
    async with running() as world:
        node = await world.node()
        await world.register(batch("once"))
        await node.report(*await placed(node))
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="once", purge=purge))
        await world.settled()
        await node.obey()
        assert (await world.get(runs.GET, "once"))["State"] == "canceled"


async def test_a_sysbatch_run_has_an_instance_for_each_node():
    async with running() as world:
        nodes = [await world.node("n0"), await world.node("n1")]
        await world.register(batch("all", Type="sysbatch", group={"ReschedulePolicy": None}))
        for node in nodes:
            await exit_with(node, *await placed(node))
        result = await world.get(runs.GET, "all")
        assert result["State"] == "succeeded"
        assert {instance["NodeName"] for instance in result["Instances"]} == {"n0", "n1"}


async def test_a_launch_that_runs_nothing_is_not_a_success():
    async with running() as world:
        await world.register(batch("dump", count=0, Periodic=YEARLY))
        await world.write(jobs.PERIODIC_FORCE, "dump")
        await world.settled()
        assert [run["State"] for run in await world.get(runs.LIST, "dump")] == ["skipped"]
        assert (await world.get(jobs.HEALTH, "dump"))["State"] == "stopped"
        await world.register(batch("dump", Periodic=YEARLY))
        assert (await world.get(jobs.HEALTH, "dump"))["State"] == "healthy"


async def test_a_stacks_schedule_launches_nothing_while_it_is_scaled_to_zero():
    fields = {"Periodic": {"Specs": ["* * * * *"]}, "Meta": {STACK_KEY: "shop"}}
    async with running() as world:
        for count in (0, 1):
            await world.register(batch("dump", count=count, **fields))
            await asyncio.sleep(60)
            assert len(await world.get(runs.LIST, "dump")) == count


async def test_a_schedule_whose_run_hangs_stops_reporting_the_earlier_success():
    async with running() as world:
        node = await world.node()
        await world.register(
            batch("dump", Periodic={"Specs": ["* * * * *"], "ProhibitOverlap": True})
        )
        await exit_with(node, *await world.until(lambda: live(node), seconds=70))
        await node.report(*await world.until(lambda: live(node), seconds=70))
        for wait_s, state in ((70, "healthy"), (300, "degraded")):
            await asyncio.sleep(wait_s)
            health = await world.get(jobs.HEALTH, "dump")
            assert health["State"] == state
            assert "has not finished" in health["Reason"]


async def test_a_failed_launch_can_be_retried():
    async with running() as world:
        node = await world.node()
        await world.register(batch("dump", Periodic=YEARLY))
        await world.write(jobs.PERIODIC_FORCE, "dump")
        failed = await finish(node, *await world.get(runs.LIST, "dump"), 1)
        assert (await world.get(jobs.HEALTH, "dump"))["State"] == "failed"
        await finish(node, await retry(world, failed))
        assert (await world.get(jobs.HEALTH, "dump"))["State"] == "succeeded"


async def test_a_periodic_parameterized_job_is_forced_only_with_its_required_metadata():
    async with running() as world:
        node = await world.node()
        await world.register(
            batch("etl", Periodic=YEARLY, ParameterizedJob={"MetaRequired": ["n"]})
        )
        with pytest.raises(DefiniteError, match="has required parameters"):
            await world.write(jobs.PERIODIC_FORCE, "etl")
        reply = body(await world.call(jobs.DISPATCH, JobDispatch(job_id="etl", meta={"n": "1"})))
        await world.write(jobs.PERIODIC_FORCE, reply["DispatchedJobID"])
        assert [alloc.job.meta for alloc in await placed(node)] == [{"n": "1"}]


@pytest.mark.slow
@pytest.mark.parametrize("days", [400, -400])
async def test_retention_ignores_a_wrong_clock(days):
    async with running() as world:
        node = await world.node()
        await world.register(work(RunPolicy={"Retention": 3600 * SECOND}))
        result = await finish(node, await submit(world))
        advance_clocks(world, days * 86_400)
        await asyncio.sleep(3600)
        assert await world.get(runs.GET, result["ID"]) == result
        await asyncio.sleep(1200)
        with pytest.raises(NotFoundError):
            await world.get(runs.GET, result["ID"])


async def test_a_flood_displaces_only_its_own_oldest_results_in_format_14(monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 40_000)
    monkeypatch.setattr(run_limits, "_BUSY_JOB_RESULTS", 3)
    async with running(log_formats=(1, 14)) as world:
        node = await world.node()
        await world.register(work())
        await world.register(work("quiet"))
        quiet = await finish(node, await submit(world, "quiet"))
        flood = [(await finish(node, await submit(world)))["ID"] for _ in range(20)]
        kept = [run["ID"] for run in await world.get(runs.LIST, "work", reverse=True)]
        assert 3 < len(kept) < 12
        assert kept == flood[-len(kept) :]
        assert await world.get(runs.GET, quiet["ID"]) == quiet


async def test_a_flood_of_canceled_runs_leaves_only_the_jobs_that_have_results(monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 40_000)
    async with running(log_formats=(1, 14)) as world:
        await world.register(work())
        dispatched = body(await world.call(jobs.DISPATCH, JobDispatch(job_id="work")))
        await world.call(jobs.DEREGISTER, JobDeregister(job_id=dispatched["DispatchedJobID"]))
        queued = await submit(world)
        for _ in range(30):
            await world.call(runs.CANCEL, Write(id=(await submit(world))["ID"]))
        await asyncio.sleep(5)

        with_results = {run["RunJobID"] for run in await world.get(runs.LIST, "work")}
        assert queued["RunJobID"] in with_results
        assert dispatched["DispatchedJobID"] not in with_results
        assert len(with_results) < 12
        children = {job.id for job in world.state.jobs_by_parent("default", "work")}
        assert children == {*with_results, dispatched["DispatchedJobID"]}
        assert {evaluation.job_id for evaluation in world.state.evals()} <= children
