"""Requests and duties read the rows that they need, however many others there are, and long reads pause."""

import asyncio
import collections
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from nomadpy.jobspec.schedules import cron
from nomadpy.models.calls import JobDeregister, JobDispatch, VariableApply, Write
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.rpc.methods import jobs, keyring, scaling, search, variables
from nomadpy.runtime.errors import NotFoundError
from nomadpy.runtime.event_loop import task_pacing
from nomadpy.server import core_server
from nomadpy.server.access.keyring import key_rotation
from nomadpy.server.kernel.reads import scaling_index
from nomadpy.server.kernel.reads.listing import STEP, Listing
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.server.workloads.jobs.writes import JobWrites
from nomadpy.state.engine.ordered import SortedKeys, Span
from nomadpy.state.engine.table import Table
from tests.support.server.server_world import World, body, job, running

LARGE_COUNT = 40
SMALL_COUNT = 20
Reads = collections.Counter[str]


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> Reads:
    """How many rows of each table were read."""
    counted, get = Reads(), Table.get

    def counting(table: Table[Any, Any], key: Any) -> Any:
        counted[table.spec.name] += 1
        return get(table, key)

    monkeypatch.setattr(Table, "get", counting)
    return counted


async def dispatch(world: World, **kwargs: Any) -> Any:
    return body(await world.call(jobs.DISPATCH, JobDispatch(job_id="etl", **kwargs)))


async def finished_dispatches(world: World) -> None:
    parent = job(
        "etl", count=0, Type="batch", Update=None, ParameterizedJob={"Payload": "optional"}
    )
    await world.register(parent)
    await asyncio.gather(*(dispatch(world) for _ in range(LARGE_COUNT)))
    await world.settled()


def scaled(name: str, maximum: int = 5, **kwargs: Any) -> dict[str, Any]:
    return job(name, count=0, group={"Scaling": {"Min": 0, "Max": maximum}}, **kwargs)


async def test_a_dispatch_and_its_repetition_read_no_earlier_ones(reads: Reads) -> None:
    async with running() as world:
        await finished_dispatches(world)
        for named in ({"idempotency_token": "t"}, {"options": WriteOptions(request_id="r")}):
            reads.clear()
            first, second = await dispatch(world, **named), await dispatch(world, **named)
            assert first["DispatchedJobID"] == second["DispatchedJobID"]
            assert max(reads["jobs"], reads["evals"]) < LARGE_COUNT


async def test_a_new_leader_and_a_search_read_no_finished_work(reads: Reads) -> None:
    async with running() as world:
        await finished_dispatches(world)
        reads.clear()
        result = await world.get(search.PREFIX, "zz", flags={"context": "all"})
        assert not result["Matches"]["jobs"]
        assert reads["jobs"] == 0
        world.leader.server.duties._restore()
        assert reads["evals"] == 0
        assert reads["jobs"] == 0


async def test_a_new_leader_looks_for_unfinished_purges_in_steps(
    reads: Reads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_pacing, "IN_ONE_STEP", SMALL_COUNT)
    async with running() as world:
        await finished_dispatches(world)
        reads.clear()
        steps = world.leader.server.duties.of(Garbage)._resume_purges().__await__()
        assert [reads["jobs"] for _ in steps] == [SMALL_COUNT, LARGE_COUNT]
        assert reads["evals"] == 0


async def test_a_periodic_launch_reads_no_earlier_ones(reads: Reads) -> None:
    async with running() as world:
        every_second = {"Spec": "* * * * * * *"}
        await world.register(job("tick", count=0, Type="batch", Update=None, Periodic=every_second))
        await asyncio.sleep(LARGE_COUNT)
        before = len(world.state.tables["jobs"])
        reads.clear()
        await asyncio.sleep(1)
        assert len(world.state.tables["jobs"]) == before + 1
        assert reads["jobs"] < LARGE_COUNT


def test_the_next_launch_is_found_without_trying_past_times(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tried = Mock(wraps=cron._instant)
    monkeypatch.setattr(cron, "_instant", tried)
    now_ns = 1_800_000_000 * cron.SECOND_NS
    assert cron.next_launch("* * * * * * *", now_ns, "Europe/Berlin") == now_ns + cron.SECOND_NS
    assert tried.call_count < SMALL_COUNT


async def test_a_scaling_policy_is_found_without_reading_others(reads: Reads) -> None:
    async with running() as world:
        await asyncio.gather(*(world.register(scaled(f"j{n}")) for n in range(LARGE_COUNT)))
        await world.settled()
        ids = [row["ID"] for row in await world.get(scaling.LIST_POLICIES)]
        reads.clear()
        assert (await world.get(scaling.GET_POLICY, ids[7]))["ID"] == ids[7]
        for reverse, expected in ((False, (7, 8, 9)), (True, (7, 6, 5))):
            page = await world.read(
                scaling.LIST_POLICIES, per_page=2, next_token=ids[7], reverse=reverse
            )
            assert [*(row["ID"] for row in body(page)), page.next_token] == [
                ids[n] for n in expected
            ]
        assert reads["jobs"] + reads["scaling_index"] < SMALL_COUNT


async def test_scaling_policies_follow_changes_purges_and_restores() -> None:
    async with running() as world:
        assert await world.get(scaling.LIST_POLICIES) == []
        await world.register(scaled("web"))
        (row,) = await world.get(scaling.LIST_POLICIES)
        await world.register(scaled("web", maximum=9))
        assert (await world.get(scaling.GET_POLICY, row["ID"]))["Max"] == 9
        saved = world.state
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        with pytest.raises(NotFoundError):
            await world.get(scaling.GET_POLICY, row["ID"])
        world.leader.store.replace(saved)
        assert (await world.get(scaling.GET_POLICY, row["ID"], allow_stale=True))["Max"] == 9


async def test_the_index_of_policies_takes_changes_while_it_is_built(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scaling_index, "IN_ONE_STEP", 1)
    async with running() as world:
        await asyncio.gather(*(world.register(scaled(name)) for name in "abcd"))
        index = scaling_index.ScalingIndex(world.leader.store)
        steps = index.prepare().__await__()
        next(steps)
        for name in "ac":
            await world.call(jobs.DEREGISTER, JobDeregister(job_id=name, purge=True))
        await world.register(scaled("d", maximum=9))
        assert len(list(steps)) == 3
        actual = sorted((row.job.id, row.policy.max) for row in index.by_prefix(""))
        assert actual == [("b", 5), ("d", 9)]


async def test_new_leader_loads_scaling_policies_in_steps(
    reads: Reads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_pacing, "IN_ONE_STEP", 2)
    async with running() as world:
        await asyncio.gather(*(world.register(scaled(f"j{n}")) for n in range(5)))
        await world.settled()
        duty = world.leader.server.duties.find(Autoscaler)
        reads.clear()
        duty.restore(world.state)
        assert [reads["jobs"] for _ in duty._follow_restored().__await__()] == [2, 4]


async def test_a_full_key_rotation_does_not_read_all_variables_for_each_batch(
    reads: Reads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_rotation, "BATCH", 2)
    async with running() as world:
        for number in range(LARGE_COUNT):
            write = VariableApply(path=f"v{number}", op="set", items={"a": "b"})
            await world.call(variables.APPLY, write)
        old = world.state.active_root_key().key_id
        reads.clear()
        await world.call(keyring.ROTATE, Write(flags={"full": "true"}))
        await world.until(lambda: not world.state.tables["variables"].count("root_key", old))
        assert reads["variables"] <= 2 * LARGE_COUNT


# Two steps are offloaded: admission and the check for unsupported features.
@pytest.mark.parametrize(("groups", "other_jobs"), [(1, 0), (LARGE_COUNT, 2)])
async def test_only_large_jobs_are_admitted_off_the_event_loop(
    groups: int, other_jobs: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    handed_over = []

    async def run_blocking(work: Callable[[], Any]) -> Any:
        handed_over.append(work)
        return work()

    monkeypatch.setattr(core_server, "JobWrites", lambda parts, _: JobWrites(parts, run_blocking))
    spec = job(count=0)
    spec["TaskGroups"] = [spec["TaskGroups"][0] | {"Name": f"g{n}"} for n in range(groups)]
    async with running() as world:
        await world.register(spec)
        assert len(world.state.job("default", "web").task_groups) == groups
    assert len(handed_over) == other_jobs


def test_list_yields_between_skipped_rows() -> None:
    seen: list[int] = []
    rows = Span(SortedKeys.of(range(3 * STEP)), seen.append).where(lambda _: False)
    listing = Listing(rows, QueryOptions(), token=str, row=str)
    assert [len(seen) for _ in listing.steps()] == [STEP, 2 * STEP, 3 * STEP]
    assert listing.rows == []
