"""A caller can find, expire, cancel and delete its job's runs, and cannot lock other jobs out."""

import asyncio

import pytest

from nomadpy.models.calls import Read, Write
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state.tables import run_limits
from tests.support.server.run_world import exit_with, finish, live, placed, submit, work
from tests.support.server.server_world import SECOND, body, running


async def cancel_all(world, job_id="work", **flags):
    return body(await world.call(runs.CANCEL_ALL, Write(id=job_id, flags=flags)))["Canceled"]


async def states(world, job_id="work"):
    return [run["State"] for run in await world.get(runs.LIST, job_id, reverse=True)]


async def test_a_run_is_found_by_its_key_in_its_own_job():
    async with running() as world:
        for name in ("work", "other"):
            await world.register(work(name))
        await submit(world, key="first")
        second = await submit(world, key="second")
        for job_id, key, expected in (
            ("work", "second", [second["ID"]]),
            ("work", "third", []),
            ("other", "second", []),
        ):
            listed = body(await world.call(runs.LIST, Read(id=job_id, flags={"key": key})))
            assert [run["ID"] for run in listed] == expected


async def test_a_run_that_is_still_queued_at_its_deadline_times_out():
    async with running() as world:
        node = await world.node()
        await world.register(work(max_running=1))
        started = await submit(world, start_within=20 * SECOND)
        await node.report(*await placed(node))
        late = await submit(world, start_within=30 * SECOND)
        await submit(world)
        await asyncio.sleep(29)
        assert await states(world) == ["running", "queued", "queued"]
        await asyncio.sleep(2)
        assert await states(world) == ["running", "timed_out", "queued"]
        assert (await world.get(runs.GET, late["ID"]))["Reason"] == "it did not start within 30s"
        assert (await finish(node, started))["State"] == "succeeded"


@pytest.mark.parametrize("limit_ns", [0, -SECOND, SECOND - 1, 1 << 62])
async def test_a_start_deadline_is_bounded(limit_ns):
    async with running() as world:
        await world.register(work())
        with pytest.raises(InvalidRequestError, match="StartWithin must be between 1s and"):
            await submit(world, start_within=limit_ns)


async def test_canceling_all_runs_starts_none_of_them_and_spares_other_jobs(monkeypatch):
    monkeypatch.setattr("nomadpy.server.workloads.runs.cancellation.RUNS_PER_ENTRY", 2)
    async with running() as world:
        node = await world.node()
        await world.register(work(max_running=1))
        await world.register(work("other", Datacenters=["nowhere"]))
        await submit(world, "other")
        for _ in range(6):
            await submit(world)
        [alloc] = await placed(node)
        assert await cancel_all(world, state="queued") == 5
        await asyncio.sleep(2)
        assert await states(world) == ["running", *["canceled"] * 5]

        await submit(world)
        assert await cancel_all(world) == 2
        await asyncio.sleep(2)
        assert not live(node)
        await exit_with(node, alloc, 143)
        assert await states(world) == ["canceled"] * 7
        assert len(world.state.allocs_by_node(node.id)) == 1
        assert await states(world, "other") == ["queued"]
        with pytest.raises(NotFoundError):
            await cancel_all(world, "missing")
        with pytest.raises(InvalidRequestError, match="state must be"):
            await cancel_all(world, state="running")


async def test_one_job_cannot_fill_the_queue_of_its_namespace(monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_QUEUE_BYTES", 200_000)
    monkeypatch.setattr(run_limits, "_RESERVE_BYTES_PER_JOB", 50_000)
    async with running() as world:
        await world.register(work())
        await world.register(work("quiet"))
        answers = [await asyncio.gather(submit(world), return_exceptions=True) for _ in range(12)]
        assert answers[-1][0].status == 429
        assert (await submit(world, "quiet"))["State"] == "queued"
