"""What a caller controls: overrides, idempotency, the queue, cancellation and retries."""

import asyncio

import pytest

from nomadpy.models.allocations.allocation import alloc_index
from nomadpy.models.calls import JobDeregister, JobDispatch
from nomadpy.rpc.methods import jobs, runs
from nomadpy.runtime.errors import ConflictError, DefiniteError
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from tests.support.server.run_world import batch, finish, live, placed, retry, submit, work
from tests.support.server.server_world import SECOND, body, running

BOUNDS = {
    "MaxCount": 4,
    "MaxTimeLimit": 60 * SECOND,
    "MaxRetries": 2,
    "MaxPriority": 90,
    "MaxCPU": 400,
    "MaxMemoryMB": 256,
}


async def test_overrides_reach_the_allocations():
    async with running() as world:
        node = await world.node()
        await world.register(work(RunPolicy=BOUNDS, group={"MaxRunDuration": SECOND}))
        await submit(world, count=4, time_limit=60 * SECOND, priority=90, cpu=400, memory_mb=256)
        allocs = await placed(node)
        assert [(a.resources.cpu, a.resources.memory_mb) for a in allocs] == [(400, 256)] * 4
        assert allocs[0].job.priority == 90
        assert allocs[0].job.task_groups[0].max_run_duration == 60 * SECOND


async def test_a_run_is_tried_once_more_for_each_retry():
    async with running() as world:
        node = await world.node()
        await world.register(work(RunPolicy=BOUNDS))
        run = await submit(world, retries=2)
        results = [await finish(node, run, 1) for _ in range(3)]
        assert [result["State"] for result in results] == ["running", "running", "failed"]
        assert results[-1]["Instances"][0]["Attempts"] == 3


@pytest.mark.parametrize(
    ("job_id", "fields", "status", "message"),
    [
        ("work", {"count": 5}, 400, "between 1 and 4, not 5.*max_count"),
        ("work", {"count": 0}, 400, "between 1 and 4, not 0"),
        ("work", {"count": 1001}, 400, "not 1001$"),
        ("work", {"retries": 21}, 400, "not 21$"),
        ("work", {"priority": 101}, 400, "not 101$"),
        ("work", {"time_limit": 61 * SECOND}, 400, "between 1s and 1m0s"),
        ("work", {"retries": 3}, 400, "max_retries"),
        ("work", {"cpu": 401}, 400, "max_cpu"),
        ("work", {"memory_mb": 257}, 400, "max_memory"),
        ("fixed", {"count": 2}, 400, "Count cannot be set.*max_count"),
        ("everywhere", {"count": 2}, 400, "Count cannot be set$"),
        ("everywhere", {"retries": 1}, 400, "Retries cannot be set$"),
        ("fixed", {"priority": 51}, 400, "max_priority"),
        ("work", {"meta": {"other": "1"}}, 400, "unpermitted"),
        ("work", {"meta": {"n": "a\0"}}, 400, "null character"),
        ("work", {"meta": {"n": "x" * 20_000}}, 413, "input file"),
        ("work", {"key": "k" * 256}, 400, "255"),
        ("plain", {}, 400, "parameterized block"),
        ("paused", {}, 409, "scaled to zero"),
        ("missing", {}, 404, "not found"),
    ],
)
async def test_a_bad_request_names_its_cause_and_stores_nothing(job_id, fields, status, message):
    async with running() as world:
        for spec in (
            work(RunPolicy=BOUNDS),
            work("fixed"),
            work("everywhere", Type="sysbatch", group={"ReschedulePolicy": None}),
            work("paused", count=0),
            batch("plain"),
        ):
            await world.register(spec)
        before = world.state.table_index("jobs", "runs")
        with pytest.raises(DefiniteError, match=message) as raised:
            await submit(world, job_id, **fields)
        assert raised.value.status == status
        assert world.state.table_index("jobs", "runs") == before


async def test_concurrent_requests_with_one_key_start_one_run_and_another_body_is_rejected():
    async with running(3) as world:
        await world.register(work())
        requests = [submit(world, key="k", meta={"n": value}) for value in "1112"]
        *same, other = await asyncio.gather(*requests, return_exceptions=True)
        assert len({run["ID"] for run in same}) == 1
        assert other.status == 422
        assert len(world.state.jobs_by_parent("default", "work")) == 1


async def test_a_full_queue_rejects_new_runs_but_not_a_repeated_one():
    async with running(3) as world:
        await world.register(work(RunPolicy={"MaxQueued": 2}))
        requests = [submit(world, key=key) for key in "abc"]
        first, _, rejected = await asyncio.gather(*requests, return_exceptions=True)
        assert (rejected.status, rejected.details) == (429, {"retry_after_s": 10})
        assert (await submit(world, key="a"))["ID"] == first["ID"]
        assert (await world.write(runs.CANCEL, first["ID"]))["State"] == "canceled"
        assert (await submit(world, key="c"))["QueuePosition"] == 2


@pytest.mark.parametrize("limit", [{"max_running": 1}, {"cpu": 1500}])
async def test_runs_start_in_the_order_of_their_queue_positions(limit):
    async with running() as world:
        node = await world.node()
        await world.register(work(RunPolicy=BOUNDS, **limit))
        first = await submit(world)
        await placed(node)
        queued = []
        for priority in (50, 10, 90, 50):
            queued.append(await submit(world, priority=priority))
            await world.settled()
        queued = [await world.get(runs.GET, run["ID"]) for run in queued]
        assert [run["QueuePosition"] for run in queued] == [2, 4, 1, 3]
        for run in (first, *sorted(queued, key=lambda run: run["QueuePosition"])):
            await finish(node, run)


async def test_a_running_run_is_canceled_once_its_tasks_have_exited():
    async with running() as world:
        node = await world.node()
        await world.register(work())
        run = await submit(world)
        await node.report(*await placed(node))
        await world.write(runs.CANCEL, run["ID"])
        assert (await world.get(runs.GET, run["ID"], wait_ns=5 * SECOND))["State"] == "running"
        await node.obey()
        assert (await world.write(runs.CANCEL, run["ID"]))["State"] == "canceled"
        assert (await world.get(jobs.HEALTH, "work"))["State"] == "healthy"
        await world.write(runs.DELETE, run["ID"])
        assert await world.get(runs.LIST, "work") == []


async def test_a_retry_runs_only_the_failed_indexes_even_after_garbage_collection():
    async with running() as world:
        node = await world.node()
        await world.register(work(RunPolicy=BOUNDS))
        run = await submit(world, count=4, meta={"n": "7"}, payload=b"data")
        first = await finish(node, run, 0, 1, 0, 2)
        assert first["FailedIndexes"] == {"group": [1, 3]}
        await world.leader.server.duties.of(Garbage).sweep(force=True)
        second = await retry(world, first, key="k")
        assert (await retry(world, first, key="k"))["ID"] == second["ID"]
        with pytest.raises(ConflictError, match=second["ID"]):
            await retry(world, first)
        assert list(map(alloc_index, await placed(node))) == [1, 3]
        assert (live(node)[0].job.meta, live(node)[0].job.payload) == ({"n": "7"}, b"data")
        await node.obey()
        assert (await world.get(jobs.HEALTH, second["RunJobID"]))["State"] == "healthy"
        third = await finish(node, await retry(world, await finish(node, second, 0, 1)))
        assert (third["State"], third["Attempt"], len(third["Instances"])) == ("succeeded", 3, 4)
        assert third["Instances"][0] == first["Instances"][0]
        assert await world.get(runs.GET, first["ID"]) == first


async def test_the_list_is_paged_newest_first_and_filtered_by_state():
    async with running() as world:
        await world.register(work())
        ids = [(await submit(world))["ID"] for _ in range(4)]
        await world.write(runs.CANCEL, ids.pop(2))
        query = {"flags": {"state": "queued"}, "per_page": 2}
        page = await world.read(runs.LIST, "work", **query)
        rest = await world.read(runs.LIST, "work", next_token=page.next_token, **query)
        assert [run["ID"] for run in body(page) + body(rest)] == ids[::-1]
        assert not rest.next_token


async def test_registration_cannot_name_stored_files_or_skip_indexes():
    async with running() as world:
        files = [{"Name": "a", "Size": 1, "Digest": "sha256:" + "0" * 64}]
        await world.register(batch("once", RunInputs=files, DoneIndexes={"group": [0]}))
        stored = world.state.job("default", "once")
        assert (stored.run_inputs, stored.done_indexes) == (None, None)


async def dispatch(world, job_id="work", **fields):
    reply = body(await world.call(jobs.DISPATCH, JobDispatch(job_id=job_id, **fields)))
    return world.state.job("default", reply["DispatchedJobID"])


async def test_dispatch_keeps_to_the_bounds_of_a_runs_block_and_only_then():
    async with running() as world:
        await world.register(work(RunPolicy=BOUNDS))
        await world.register(work("nomad"))
        with pytest.raises(DefiniteError, match="between 1 and 90, not 91"):
            await dispatch(world, priority=91)
        child = await dispatch(world, priority=90, id_prefix="first")
        assert child.id.startswith("work/dispatch-first-")
        assert (child.priority, child.task_groups[0].max_run_duration) == (90, 60 * SECOND)
        child = await dispatch(world, "nomad", priority=91)
        assert (child.priority, child.task_groups[0].max_run_duration) == (91, None)


@pytest.mark.parametrize("fields", [{}, {"RunPolicy": BOUNDS}], ids=["plain", "runs block"])
async def test_a_token_starts_one_run_whichever_route_repeats_it(fields):
    async with running() as world:
        await world.register(work(**fields))
        child = await dispatch(world, idempotency_token="first")
        assert (await submit(world, key="first"))["RunJobID"] == child.id
        run = await submit(world, key="second")
        assert (await dispatch(world, idempotency_token="second")).id == run["RunJobID"]
        assert run["RunJobID"] != child.id
        assert (await submit(world))["RunJobID"] not in (child.id, run["RunJobID"])


async def test_a_flood_of_dispatches_shares_the_queue_limit_and_can_be_repeated():
    async with running(3) as world:
        await world.register(work(RunPolicy={"MaxQueued": 3}))
        first = await submit(world)
        flood = (dispatch(world, idempotency_token=token) for token in "abcdef")
        results = dict(
            zip("abcdef", await asyncio.gather(*flood, return_exceptions=True), strict=True)
        )
        rejected = [token for token, result in results.items() if isinstance(result, DefiniteError)]
        assert [results[token].status for token in rejected] == [429] * 4
        await world.write(runs.CANCEL, first["ID"])
        again = [await dispatch(world, idempotency_token=rejected[0]) for _ in range(2)]
        assert again[0].id == again[1].id
        with pytest.raises(DefiniteError, match="limit of 3 queued runs"):
            await dispatch(world, idempotency_token=rejected[1])


@pytest.mark.parametrize("policy", [None, BOUNDS])
@pytest.mark.parametrize("route", ["dispatch", "runs"])
async def test_every_attempt_treats_references_in_parameters_like_the_first(route, policy):
    async with running() as world:
        node = await world.node()
        await world.register(work(RunPolicy=policy))
        meta = {"n": "${node.unique.name} ${secret.db.password}"}
        if route == "runs":
            run = await submit(world, meta=meta)
        else:
            child = body(await world.call(jobs.DISPATCH, JobDispatch(job_id="work", meta=meta)))
            run = await world.get(runs.GET, child["DispatchedJobID"])
        first = world.state.job("default", run["RunJobID"]).meta
        for _ in range(2):
            run = await retry(world, await finish(node, run, 1))
            assert world.state.job("default", run["RunJobID"]).meta == first


async def test_workers_can_be_stopped_only_with_their_job():
    async with running() as world:
        await world.register(work(RunPolicy={"Workers": {"Min": 1}}))
        await world.until(lambda: world.state.job("default", "work/workers"))
        for purge in (False, True):
            with pytest.raises(DefiniteError, match='job "work"; stop that job instead'):
                await world.call(jobs.DEREGISTER, JobDeregister(job_id="work/workers", purge=purge))
        for job_id in ("work", "work/workers"):
            await world.call(jobs.DEREGISTER, JobDeregister(job_id=job_id))
        await asyncio.sleep(5)
        assert world.state.job("default", "work/workers").stop
