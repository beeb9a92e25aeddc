"""Job health over time, on whole servers: recovery, last runs, blocking queries, and the cost of a list.

tests/e2e/test_job_health.py has the table of failures.
"""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.fsm.commands import JobHealthUpdate
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.calls import JobDeregister, JobDispatch
from nomadpy.models.jobs.health import HealthChange
from nomadpy.rpc.methods import jobs
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.server.workloads.health import cache, overview
from nomadpy.state import schema
from tests.support.server.server_world import SECOND, FakeNode, World, body, job, rolling, running

EXITED = 'task "task" exited with code 3'
NO_RETRY = {"ReschedulePolicy": {"Attempts": 0, "Unlimited": False}}
RETRY = {"Unlimited": True, "Attempts": 0, "Delay": 5 * SECOND, "DelayFunction": "constant"}


def now_ns(world: World) -> int:
    return world.leader.server.core.clock.now_ns()


def crashed(world: World, state: str) -> dict[str, TaskState]:
    """A task that has just exited with code 3, and is now dead, pending or running again."""
    at = now_ns(world)
    events = [
        TaskEvent(type="Started", time=at),
        TaskEvent(type="Terminated", time=at, exit_code=3),
    ]
    if state != "dead":
        events.append(TaskEvent(type="Restarting", time=at, restart_reason="Restart within policy"))
    if state == "running":
        events.append(TaskEvent(type="Started", time=at))
    return {
        "task": TaskState(
            state=state,
            failed=state == "dead",
            restarts=int(state != "dead"),
            started_at=gotime.from_ns(at),
            events=events,
        )
    }


async def health(world: World, job_id: str = "web") -> tuple[str, str]:
    response = await world.get(jobs.HEALTH, job_id)
    return response["State"], response["Reason"]


async def started(world: World, spec: dict) -> FakeNode:
    node = await world.node()
    await world.register(spec)
    await world.settled()
    await node.obey()
    await world.health_recorded()
    return node


async def finish(world: World, node: FakeNode, *, failed: bool) -> None:
    """End the allocation that is waiting to start."""
    (alloc,) = await world.until(lambda: [a for a in node.wanted() if a.client_status == "pending"])
    tasks = crashed(world, "dead") if failed else None
    await node.report(alloc, status="failed" if failed else "complete", tasks=tasks)
    await world.settled()


def batch(name: str, **fields) -> dict:
    return job(name, Type="batch", Update=None, **{"group": NO_RETRY, **fields})


async def test_a_restarted_task_counts_as_failing_until_it_has_run_for_a_minute() -> None:
    async with running() as world:
        node = await started(world, job())
        await node.report(*node.wanted(), tasks=crashed(world, "running"))
        await asyncio.sleep(55)
        first = await world.read(jobs.LIST)
        assert body(first)[0]["Health"]["State"] == "failing"
        woken = await world.read(jobs.LIST, min_index=first.index, wait_ns=200 * SECOND)
        assert body(woken)[0]["Health"]["State"] == "healthy"
        assert woken.index > first.index


async def test_a_blocking_query_wakes_when_only_the_health_changes() -> None:
    async with running() as world:
        node = await started(world, job())
        first = await world.read(jobs.HEALTH, "web")
        listed = await world.get(jobs.LIST)
        assert listed[0]["Health"] == body(first)
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                world.read(jobs.HEALTH, "web", min_index=first.index, wait_ns=30 * SECOND)
            )
            await asyncio.sleep(1)
            await node.report(*node.wanted(), tasks=crashed(world, "running"))
        assert waiting.result().index > first.index
        assert body(waiting.result())["Reason"] == EXITED
        assert (await world.get(jobs.LIST))[0]["Health"]["Reason"] == EXITED
        graph = await world.get(jobs.GRAPH, flags={"job": "web"})
        assert graph["Nodes"][0]["Health"]["Reason"] == EXITED
        assert len(world.state.rows(schema.JOB_HEALTH)) == 1


async def test_a_crash_loop_stays_failing_since_its_start_across_reschedules() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(group={"ReschedulePolicy": RETRY}))
        await finish(world, node, failed=True)
        await world.health_recorded()
        first = await world.get(jobs.HEALTH, "web")
        await world.until(lambda: len(node.allocs()) == 2)
        (replacement,) = [a for a in node.wanted() if a.client_status == "pending"]
        state = TaskState(state="running", started_at=gotime.from_ns(now_ns(world)))
        await node.report(replacement, tasks={"task": state})
        await world.health_recorded()
        later = await world.get(jobs.HEALTH, "web")
        assert (first["State"], first["Running"], first["Reason"]) == ("failing", 0, EXITED)
        assert later == {**first, "Running": 1}


async def test_a_failed_canary_degrades_a_job_whose_old_version_still_serves() -> None:
    async with running() as world:
        update = rolling(Canary=1, ProgressDeadline=0)
        node = await started(world, job(Update=update, group=NO_RETRY))
        await world.until(lambda: world.state.job("default", "web").stable)
        assert await health(world) == ("healthy", "")
        await world.register(job(Update=update, group=NO_RETRY, config={"run_for": "1h"}))
        await world.settled()
        assert (await health(world))[0] == "deploying"
        (canary,) = [a for a in node.wanted() if a.client_status == "pending"]
        await node.report(canary, status="failed", healthy=False, tasks=crashed(world, "dead"))
        await world.until(
            lambda: world.state.latest_deployment("default", "web").status == "failed"
        )
        assert await health(world) == ("degraded", f"deployment of version 1 failed: {EXITED}")


async def test_a_canary_that_crashes_after_it_was_healthy_degrades_the_job() -> None:
    async with running() as world:
        update = rolling(Canary=1)
        node = await started(world, job(Update=update, group=NO_RETRY))
        await world.until(lambda: world.state.job("default", "web").stable)
        await world.register(job(Update=update, group=NO_RETRY, config={"run_for": "1h"}))
        await world.settled()
        (canary,) = [a for a in node.wanted() if a.client_status == "pending"]
        await node.report(canary, status="running", healthy=True)
        await node.report(canary, status="failed", healthy=True, tasks=crashed(world, "dead"))
        await world.settled()
        assert await health(world) == ("degraded", EXITED)


async def test_a_batch_job_that_works_on_its_second_attempt_has_succeeded() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(batch("web", group={"ReschedulePolicy": RETRY}))
        await finish(world, node, failed=True)
        assert await health(world) == ("failing", EXITED)
        await finish(world, node, failed=False)
        assert await health(world) == ("succeeded", "")


@pytest.mark.parametrize("failed", [False, True])
async def test_the_last_run_outlives_garbage_collection_and_its_leader(failed: bool) -> None:
    async with running(3) as world:
        node = await world.node()
        await world.register(batch("etl", ParameterizedJob={}))
        assert await health(world, "etl") == ("healthy", "no runs yet")
        for result in (not failed, failed):
            response = body(await world.call(jobs.DISPATCH, JobDispatch(job_id="etl")))
            await finish(world, node, failed=result)
        await world.leader.server.duties.of(Garbage).sweep(force=True)
        assert [job.id for job in world.state.jobs(None)] == ["etl"]
        old = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=old)
        etl_health = await world.get(jobs.HEALTH, "etl")
        assert (
            etl_health["State"]
            == etl_health["LastRun"]["State"]
            == ("failed" if failed else "succeeded")
        )
        assert etl_health["LastRun"]["JobID"] == response["DispatchedJobID"]
        assert etl_health["Reason"] == (f"last run: {EXITED}" if failed else "")
        await world.until(lambda: len(world.state.rows(schema.JOB_HEALTH)) == 1)


@pytest.mark.parametrize(
    ("meta", "expected"), [({}, "succeeded"), ({"nomadpy_other_command": "true"}, "failed")]
)
async def test_only_a_run_of_the_jobs_own_command_replaces_its_last_run(meta, expected) -> None:
    async with running() as world:
        node = await world.node()
        await world.register(batch("etl", ParameterizedJob={}))
        await world.call(jobs.DISPATCH, JobDispatch(job_id="etl"))
        await finish(world, node, failed=True)
        await world.register(batch("etl/run-1", ParentID="etl", Meta=meta))
        await finish(world, node, failed=False)
        assert (await health(world, "etl"))[0] == expected


@pytest.mark.parametrize("purges", [[True], [False, True]])
async def test_a_run_that_is_removed_as_soon_as_it_fails_is_still_the_last_run(purges) -> None:
    async with running() as world:
        node = await world.node()
        await world.register(batch("etl", ParameterizedJob={}))
        run = body(await world.call(jobs.DISPATCH, JobDispatch(job_id="etl")))["DispatchedJobID"]
        (alloc,) = await world.until(node.wanted)
        await node.report(alloc, status="failed", tasks=crashed(world, "dead"))
        await world.until(lambda: world.state.job("default", run).status == "dead")
        for purge in purges:
            await world.call(jobs.DEREGISTER, JobDeregister(job_id=run, purge=purge))
        assert await health(world, "etl") == ("failed", f"last run: {EXITED}")


async def test_a_job_that_is_purged_and_submitted_again_has_no_last_run() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(batch("etl", ParameterizedJob={}))
        await world.call(jobs.DISPATCH, JobDispatch(job_id="etl"))
        await finish(world, node, failed=True)
        await world.health_recorded()
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="etl", purge=True))
        await world.register(batch("etl", ParameterizedJob={}))
        assert await health(world, "etl") == ("healthy", "no runs yet")


async def test_a_list_assesses_only_the_jobs_that_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(3) as world:
        node = await started(world, job())
        for number in range(20):
            await world.register(job(f"idle-{number}", count=0))
        await world.settled()
        await world.health_recorded()
        follower = world.followers[0]
        await world.get(jobs.LIST, at=follower)
        assessed, real = set(), cache.assess
        monkeypatch.setattr(
            cache, "assess", lambda s, j, *rest: assessed.add(j.id) or real(s, j, *rest)
        )
        encoded = follower.server.queries.rows.encoded
        await node.report(*node.wanted(), status="pending", tasks=crashed(world, "pending"))
        rows = await world.get(jobs.LIST, at=follower)
        assert rows[-1]["Health"]["State"] == "failing"
        assert assessed == {"web"}
        assert follower.server.queries.rows.encoded == encoded + 1


async def test_the_overview_counts_every_job_and_lists_a_limited_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(overview, "MAX_UNHEALTHY", 2)
    monkeypatch.setattr(overview, "MAX_RECENT", 3)
    async with running() as world:
        node = await started(world, job(count=2))
        await node.report(*node.wanted(), status="pending", tasks=crashed(world, "pending"))
        await world.register(batch("etl", ParameterizedJob={}))
        for number in range(4):
            await world.register(job(f"stuck-{number}", count=1) | {"Datacenters": ["nowhere"]})
        await world.call(jobs.DISPATCH, JobDispatch(job_id="etl"))
        await world.settled()
        await world.health_recorded()
        summary = await world.get(jobs.OVERVIEW)
        assert (summary["JobCount"], summary["UnhealthyCount"], summary["Desired"]) == (6, 5, 6)
        assert [row["ID"] for row in summary["Unhealthy"]] == ["web", "stuck-0"]
        assert summary["Unhealthy"][0]["Health"]["Reason"] == EXITED
        assert [row["ID"] for row in summary["Recent"]] == ["stuck-3", "stuck-2", "stuck-1"]
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="stuck-0"))
        summary = await world.get(jobs.OVERVIEW)
        assert (summary["UnhealthyCount"], summary["Recent"][0]["ID"]) == (4, "stuck-0")


async def test_reads_of_a_large_job_use_the_leaders_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "LARGE", 2)
    async with running(3) as world:
        node = await started(world, job(count=3))
        await node.report(node.wanted()[0], status="pending", tasks=crashed(world, "pending"))
        await world.health_recorded()
        monkeypatch.delattr(cache, "assess")
        response = await world.get(jobs.HEALTH, "web", at=world.followers[0])
        assert (response["State"], response["Running"], response["Desired"]) == ("degraded", 2, 3)


async def test_storing_a_health_record_does_not_assess_the_job_again(monkeypatch):
    async with running() as world:
        node = await started(world, job())
        await asyncio.sleep(30)
        assessed, assess = [], cache.assess
        monkeypatch.setattr(cache, "assess", lambda *args: assessed.append(args) or assess(*args))
        await node.report(node.wanted()[0], status="running", tasks=crashed(world, "pending"))
        await asyncio.sleep(3)
        assert EXITED in world.state.rows(schema.JOB_HEALTH).get(("default", "web")).health.reason
        assert len(assessed) == 1


async def test_an_outdated_record_that_commits_late_is_corrected():
    async with running() as world:
        await started(world, job())
        await asyncio.sleep(30)
        stored = world.state.rows(schema.JOB_HEALTH).get(("default", "web"))
        outdated = replace(stored, health=replace(stored.health, state="failing"))
        change = HealthChange(record=outdated, replaces=stored.modify_index)
        await world.leader.server.core.propose(
            JobHealthUpdate(changes=[change], region="global", max_backlog=0)
        )
        await asyncio.sleep(3)
        record = world.state.rows(schema.JOB_HEALTH).get(("default", "web"))
        assert (record.previous_state, record.health.state) == ("failing", stored.health.state)


async def disconnect(world: World, node: FakeNode) -> None:
    world.leader.server.heartbeats._set(node.id, 0.0)
    await world.until(lambda: node.wanted()[0].client_status == "unknown")
    await world.settled()


async def test_an_allocation_that_is_kept_after_a_partition_is_healthy() -> None:
    rules = {"LostAfter": 3600 * SECOND, "Reconcile": "keep_original"}
    async with running() as world:
        node = await started(world, job(group={"Disconnect": rules}))
        spare = await world.node("n1")
        await disconnect(world, node)
        await spare.obey()
        assert spare.wanted()
        await node.heartbeat()
        await node.report(*node.wanted(), status="running")
        await world.settled()
        await spare.obey()
        assert not spare.wanted()
        assert await health(world) == ("healthy", "")


async def test_an_allocation_that_fails_after_a_partition_is_rescheduled_on_time() -> None:
    group = {"Disconnect": {"LostAfter": 3600 * SECOND}, "ReschedulePolicy": RETRY}
    async with running() as world:
        node = await started(world, job(group=group))
        await disconnect(world, node)
        await node.heartbeat()
        await node.report(*node.wanted(), status="running")
        await asyncio.sleep(60)
        await node.report(*node.wanted(), status="failed", tasks=crashed(world, "dead"))
        await asyncio.sleep(30)
        await node.obey()
        await asyncio.sleep(70)
        assert await health(world) == ("healthy", "")


async def test_scaling_down_to_the_connected_allocations_restores_health() -> None:
    group = {
        "Disconnect": {"LostAfter": 3600 * SECOND, "Replace": True},
        "Constraints": [{"Operand": "distinct_hosts"}],
    }
    async with running() as world:
        lost = await world.node("n1")
        node = await started(world, job(group=group | {"Count": 2}))
        await lost.obey()
        await disconnect(world, lost)
        assert (await health(world))[0] == "degraded"
        await world.register(job(group=group | {"Count": 1}))
        await world.settled()
        await node.obey()
        await asyncio.sleep(30)
        assert await health(world) == ("healthy", "")


def restarted(world: World, *runs: tuple[int, dict, str]) -> dict[str, TaskState]:
    """A task that has just started again. runs: each earlier run's seconds, exit and restart reason."""
    at, events = now_ns(world) - sum(run[0] + 1 for run in runs) * SECOND, []
    for seconds, result, reason in runs:
        events.append(TaskEvent(type="Started", time=at))
        at += seconds * SECOND
        events.append(TaskEvent(type="Terminated", time=at, **result))
        events.append(TaskEvent(type="Restarting", time=at, restart_reason=reason))
        at += SECOND
    events.append(TaskEvent(type="Started", time=at))
    began = gotime.from_ns(at)
    return {"task": TaskState(state="running", restarts=len(runs), started_at=began, events=events)}


CRASH, TERM, POLICY = {"exit_code": 3}, {"exit_code": 143, "signal": 15}, "Restart within policy"


@pytest.mark.parametrize(
    ("runs", "state"),
    [
        ([(1, CRASH, POLICY), (100, TERM, "")], "healthy"),
        ([(1, CRASH, POLICY), (5, TERM, "")], "failing"),
        ([(100, TERM, POLICY)], "healthy"),
        ([(5, TERM, POLICY)], "failing"),
        ([(100, CRASH, POLICY)], "failing"),
        ([(100, {"signal": 9, "details": {"oom_killed": "true"}}, POLICY)], "failing"),
    ],
)
async def test_restarting_a_working_task_is_not_a_crash(runs, state) -> None:
    async with running() as world:
        node = await started(world, job())
        await asyncio.sleep(200)
        await node.report(*node.wanted(), tasks=restarted(world, *runs))
        assert (await health(world))[0] == state
