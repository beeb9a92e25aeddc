"""Dispatches of parameterized jobs, and launches of periodic ones at exact times."""

import asyncio
import itertools
import json
from datetime import UTC, datetime
from typing import Any

import pytest

from nomadpy.models.calls import JobDeregister, JobDispatch, Write
from nomadpy.models.jobs.job import Job
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import DefiniteError
from tests.support.server.server_world import World, body, job, running

SECOND = 1_000_000_000


async def dispatch(world: World, job_id: str = "etl", **kwargs: Any) -> dict[str, Any]:
    return body(await world.call(jobs.DISPATCH, JobDispatch(job_id=job_id, **kwargs)))


def parameterized(**rules: Any) -> dict[str, Any]:
    return job("etl", Type="batch", Update=None, ParameterizedJob=rules)


def children(world: World, parent: str) -> list[Job]:
    return sorted(world.state.jobs_by_parent("default", parent), key=lambda j: j.create_index)


async def test_statuses_show_children_on_request_and_only_the_jobs_that_are_named() -> None:
    async def statuses(**flags):
        return [(r["ID"], r["ChildStatuses"]) for r in await world.get(jobs.STATUSES, flags=flags)]

    async with running() as world:
        await world.register(parameterized())
        assert await statuses() == [("etl", [])]
        await world.register(job("once", Type="batch", Update=None))
        child = (await dispatch(world))["DispatchedJobID"]
        await world.settled()
        assert await statuses() == [("once", None), ("etl", ["pending"])]
        assert (await statuses(include_children="true"))[0] == (child, None)
        named = json.dumps(
            [{"ID": "etl"}, {"ID": child}, {"ID": "gone"}, {"Namespace": "other", "ID": "once"}]
        )
        assert await statuses(jobs=named) == [("etl", ["pending"])]
        assert dict(await statuses(jobs=named, include_children="true")).keys() == {"etl", child}


async def test_a_dispatch_runs_the_job_with_its_payload_and_metadata() -> None:
    async with running() as world:
        node = await world.node()
        rules = {"Payload": "optional", "MetaRequired": ["day"], "MetaOptional": ["force"]}
        await world.register(parameterized(**rules) | {"Meta": {"own": "1"}})
        response = await dispatch(world, payload=b"hello", meta={"day": "monday"}, id_prefix="a")
        child = world.state.job("default", response["DispatchedJobID"])
        assert child is not None
        assert child.id.startswith("etl/dispatch-a-")
        assert (child.parent_id, child.dispatched, child.payload) == ("etl", True, b"hello")
        assert child.meta == {"own": "1", "day": "monday"}
        assert response["JobCreateIndex"] == response["EvalCreateIndex"] == child.create_index
        await world.evaluated(response["EvalID"])
        assert [alloc.job_id for alloc in node.wanted()] == [child.id]


@pytest.mark.parametrize(
    ("rules", "request_", "message"),
    [
        ({"MetaRequired": ["b", "a"]}, {}, "did not provide required meta keys: [a b]"),
        ({}, {"meta": {"b": "1"}}, "included unpermitted metadata keys: [b]"),
        ({"Payload": "required"}, {}, "Payload is not provided but required"),
        ({"Payload": "forbidden"}, {"payload": b"x"}, "Payload provided but forbidden"),
        ({}, {"payload": b"x" * 16385}, "Payload exceeds maximum size; 16385 > 16384"),
        ({}, {"job_id": "none"}, "parameterized job not found"),
        ({}, {"job_id": "web"}, "is not a parameterized job"),
    ],
)
async def test_a_dispatch_that_the_job_does_not_permit_is_rejected(
    rules: dict[str, Any], request_: dict[str, Any], message: str
) -> None:
    async with running() as world:
        await world.register(parameterized(**rules))
        await world.register(job("web"))
        with pytest.raises(DefiniteError) as caught:
            await dispatch(world, **request_)
        assert message in caught.value.message
        assert not children(world, "etl")


async def test_repeated_token_returns_the_first_dispatch() -> None:
    async with running(3) as world:
        await world.register(parameterized())
        await world.register(parameterized() | {"ID": "other", "Name": "other"})
        first = await dispatch(world, idempotency_token="t1")
        retried = await dispatch(world, idempotency_token="t1")
        assert retried["DispatchedJobID"] == first["DispatchedJobID"]
        assert retried["EvalID"] == ""
        await dispatch(world, "other", idempotency_token="t1")
        await dispatch(world, idempotency_token="t2")
        assert len(children(world, "etl")) == 2
        assert len(children(world, "other")) == 1


def nightly(**periodic: Any) -> dict[str, Any]:
    spec = {"Enabled": True, "SpecType": "cron", "Spec": "* * * * *", **periodic}
    return job("nightly", Type="batch", Update=None, Periodic=spec)


def launches(world: World) -> list[datetime]:
    timestamps = (int(child.id.rpartition("-")[2]) for child in children(world, "nightly"))
    return [datetime.fromtimestamp(seconds, UTC) for seconds in timestamps]


async def pass_time(world: World, seconds: float) -> None:
    clock = world.leader.server.core.clock
    end = clock.monotonic() + seconds
    await world.until(
        lambda: world.leader.server.core.clock.monotonic() >= end, seconds=2 * seconds
    )


@pytest.mark.slow
async def test_periodic_job_launches_on_time_across_leader_changes() -> None:
    async with running(3) as world:
        node = await world.node()
        response = await world.register(nightly())
        assert response["EvalID"] == ""
        for _ in range(3):
            await pass_time(world, 60)
            await node.register()
            await node.obey()
            old = world.leader
            await world.leading.crash(power=True)
            await world.has_leader(not_=old)
            await next(s for s in world.servers if s.process is None).start()
        await pass_time(world, 60)
        times = launches(world)
        assert len(times) in (4, 5)
        assert all(timestamp.second == 0 for timestamp in times)
        assert len({(b - a).total_seconds() for a, b in itertools.pairwise(times)}) == 1
        child = children(world, "nightly")[0]
        assert child.periodic is None
        assert child.parent_id == "nightly"


async def test_prohibit_overlap_prevents_concurrent_launches() -> None:
    async with running(1) as world:
        await world.register(nightly(ProhibitOverlap=True))
        await pass_time(world, 180)
        # No node can run the first launch, so it stays pending.
        (first,) = children(world, "nightly")
        await world.call(jobs.DEREGISTER, JobDeregister(job_id=first.id, purge=True))
        await pass_time(world, 70)
        (second,) = children(world, "nightly")
        assert second.id != first.id


async def test_stopped_job_does_not_launch_and_force_launches_immediately() -> None:
    async with running(1) as world:
        await world.register(nightly(Enabled=True))
        forced = [
            body(await world.call(jobs.PERIODIC_FORCE, Write(id="nightly"))) for _ in range(2)
        ]
        assert len(launches(world)) == 2
        assert all(response["EvalID"] for response in forced)
        await world.register(nightly(Enabled=False))
        await pass_time(world, 120)
        assert len(launches(world)) == 2
        await world.register(job("web"))
        with pytest.raises(DefiniteError, match="can't force launch non-periodic job"):
            await world.call(jobs.PERIODIC_FORCE, Write(id="web"))


async def test_concurrent_dispatches_create_one_job_per_token() -> None:
    async with running(3) as world:
        await world.register(parameterized(MetaRequired=["n"]))
        servers = [world.leader, *world.followers]

        async def dispatch_one(number: int) -> str:
            request = JobDispatch(
                job_id="etl", meta={"n": str(number)}, idempotency_token=str(number // 2)
            )
            response = await world.call(jobs.DISPATCH, request, at=servers[number % 3])
            return str(body(response)["DispatchedJobID"])

        responses = await asyncio.gather(*(dispatch_one(number) for number in range(200)))
        assert {child.id for child in children(world, "etl")} == set(responses)
        assert len(set(responses)) == 100
