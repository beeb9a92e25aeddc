"""On running servers, dependent jobs are placed as soon as possible, even across leader changes."""

from typing import Any

import pytest

from nomadpy.models.calls import JobDeregister, JobDispatch, JobEvaluate, JobWrite
from nomadpy.models.jobs.job import Job
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import DefiniteError
from tests.support.server.server_world import FakeNode, World, body, job, rolling, running


def batch(name: str, *needs: dict[str, Any], **fields: Any) -> dict[str, Any]:
    new_job = job(name, Type="batch", Update=None, **fields)
    new_job["TaskGroups"][0]["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
    return new_job | ({"DependsOn": list(needs)} if needs else {})


async def end(world: World, node: FakeNode, job_id: str, status: str = "complete") -> None:
    live = [a for a in node.wanted() if a.job_id == job_id and a.client_status == "pending"]
    assert live, f"nothing of {job_id} runs"
    await node.report(*live, status=status)


def placed(node: FakeNode) -> list[str]:
    return sorted(a.job_id for a in node.allocs())


async def test_a_chain_of_jobs_runs_in_order_and_without_polling() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(batch("c", {"Job": "b"}))
        await world.register(batch("b", {"Job": "a"}))
        await world.settled()
        assert placed(node) == []
        await world.register(batch("a"))
        for number, name in enumerate("abc", 1):
            await world.until(lambda n=number: len(node.allocs()) == n, name, seconds=1.0)
            assert placed(node) == list("abc"[:number])
            await end(world, node, name)
        await world.settled()
        assert {e.status for e in world.state.evals()} <= {"complete", "canceled"}


async def test_new_leader_resumes_waiting_jobs() -> None:
    async with running(3) as world:
        node = await world.node()
        await world.register(batch("a"))
        await world.register(batch("b", {"Job": "a"}))
        await world.until(lambda: placed(node) == ["a"])
        before = world.leader
        await world.caught_up()
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        await end(world, node, "a")
        await world.until(lambda: placed(node) == ["a", "b"])


async def test_failure_ends_its_dependents_immediately() -> None:
    async with running() as world:
        node = await world.node()
        for name, needs in (("a", ()), ("b", ({"Job": "a"},)), ("c", ({"Job": "b"},))):
            await world.register(batch(name, *needs))
        await world.register(batch("d", {"Job": "a", "OnFailure": "wait"}))
        await world.until(lambda: placed(node) == ["a"])
        await end(world, node, "a", "failed")

        def statuses() -> list[str]:
            return [job.status for job in world.state.jobs()]

        await world.until(lambda: statuses() == ["dead", "dead", "dead", "pending"], seconds=2.0)
        await world.register(batch("a", Meta={"run": "2"}))
        await world.until(lambda: placed(node) == ["a", "a"])
        await end(world, node, "a")
        await world.until(lambda: placed(node) == ["a", "a", "d"])


async def test_cycle_is_rejected_with_its_path() -> None:
    async with running() as world:
        await world.register(batch("a", {"Job": "c"}))
        await world.register(batch("b", {"Job": "a"}))
        with pytest.raises(DefiniteError, match="in a circle: c -> b -> a -> c;"):
            await world.register(batch("c", {"Job": "b"}))
        assert world.state.job("default", "c") is None


async def test_a_plan_reports_what_a_job_would_wait_for() -> None:
    async with running() as world:
        await world.node()
        response = await world.call(jobs.PLAN, JobWrite(job=batch("b", {"Job": "a"})))
        (wait,) = body(response)["WaitsFor"]
        assert wait["Text"] == 'job "a" to be registered'
        response = await world.call(jobs.PLAN, JobWrite(job=batch("a")))
        assert "WaitsFor" not in body(response)


# -- queues -----------------------------------------------------------------------------------------


def queued(**rules: Any) -> dict[str, Any]:
    return batch("etl", ParameterizedJob={"MaxRunning": 2, **rules})


async def dispatch(world: World, **meta: str) -> str:
    request = JobDispatch(job_id="etl", meta=meta)
    return str(body(await world.call(jobs.DISPATCH, request))["DispatchedJobID"])


async def test_dispatches_beyond_the_limit_wait_in_order() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(queued())
        children = [await dispatch(world) for _ in range(6)]
        for done in range(6):
            expected = sorted(children[: done + 2])
            await world.until(lambda e=expected: len(placed(node)) == len(e))
            await world.settled()
            assert placed(node) == expected
            await end(world, node, children[done])
        await world.settled()
        assert not len(world.state.queued_children("default", "etl"))


async def test_each_value_of_the_key_has_its_own_queue() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(queued(MaxRunning=1, MetaRequired=["who"], ConcurrencyKey="who"))
        first, second, other = [await dispatch(world, who=key) for key in ("x", "x", "y")]
        await world.settled()
        assert placed(node) == sorted([first, other])
        await end(world, node, other)
        await world.settled()
        assert second not in placed(node)
        await end(world, node, first)
        await world.until(lambda: second in placed(node))


async def test_a_stopped_dispatch_keeps_its_place_until_its_tasks_have_finished() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(queued(MaxRunning=1))
        first, second = await dispatch(world), await dispatch(world)
        await world.until(lambda: placed(node) == [first])
        await node.report(*node.wanted(), status="running")
        await world.call(jobs.DEREGISTER, JobDeregister(job_id=first))
        await world.settled()
        stored: Job | None = world.state.job("default", first)
        assert stored is not None
        assert stored.status == "dead"
        assert placed(node) == [first]
        await node.obey()
        await world.until(lambda: second in placed(node))


async def test_raising_the_limit_starts_queued_jobs() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(queued(MaxRunning=1))
        children = [await dispatch(world) for _ in range(4)]
        await world.until(lambda: len(placed(node)) == 1)
        await world.register(queued(MaxRunning=3))
        await world.until(lambda: placed(node) == sorted(children[:3]))
        await world.register(queued(MaxRunning=0))
        await world.until(lambda: placed(node) == sorted(children))


async def test_queued_dispatch_stays_queued_when_evaluated() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(queued(MaxRunning=1))
        first, second = await dispatch(world), await dispatch(world)
        await world.until(lambda: placed(node) == [first])
        await world.call(jobs.EVALUATE, JobEvaluate(job_id=second))
        await world.settled()
        assert placed(node) == [first]
        await end(world, node, first)
        await world.until(lambda: second in placed(node))


async def test_queue_length_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nomadpy.server.workloads.jobs.children.MAX_QUEUED", 3)
    async with running() as world:
        await world.register(queued(MaxRunning=1))
        for _ in range(3):
            await dispatch(world)
        with pytest.raises(
            DefiniteError, match='job "etl" has reached the limit of 3 queued or running dispatches'
        ):
            await dispatch(world)


async def test_launches_of_a_periodic_job_wait_in_order() -> None:
    async with running() as world:
        node = await world.node()
        periodic = {"Enabled": True, "Specs": ["* * * * * * *"], "MaxRunning": 1}
        await world.register(batch("tick", Periodic=periodic))
        await world.until(lambda: len(world.state.jobs_by_parent("default", "tick")) >= 4)
        assert len(placed(node)) == 1
        await end(world, node, placed(node)[0])
        await world.until(lambda: len(placed(node)) == 2)
        assert placed(node) == sorted(placed(node))
        await world.register(batch("tick", Periodic=periodic | {"Enabled": False}))


async def test_the_groups_of_a_service_start_and_are_updated_in_order() -> None:
    def site(version: int) -> dict[str, Any]:
        new_job = job("site", Update=rolling())
        (db,) = new_job["TaskGroups"]
        db["Tasks"][0]["Config"] = {"version": version}
        web = {**db, "Name": "web", "DependsOn": [{"Group": "group"}]}
        return new_job | {"TaskGroups": [web, db]}

    async with running() as world:
        node = await world.node()
        for version in range(2):
            await world.register(site(version))
            await world.settled()
            new = [a for a in node.wanted() if a.job and a.job.version == version]
            assert [a.task_group for a in new] == ["group"]

            def done(number: int = version) -> bool:
                deployment = world.state.latest_deployment("default", "site")
                live = node.wanted()
                return (
                    deployment is not None
                    and (deployment.job_version, deployment.status) == (number, "successful")
                    and sorted(a.task_group for a in live) == ["group", "web"]
                    and all(a.job and a.job.version == number for a in live)
                )

            await world.sync_until([node], done)
