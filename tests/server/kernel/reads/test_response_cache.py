"""Encoded rows and responses are shared while valid, within a memory limit."""

import asyncio

import pytest

from nomadpy.models.calls import JobDeregister
from nomadpy.rpc.methods import jobs
from nomadpy.server.kernel.reads.response_cache import MAX_BODIES, Body, EncodedRows, SharedBodies
from tests.support.server.server_world import job, running


def test_row_is_reencoded_only_when_a_part_changes() -> None:
    rows = EncodedRows()
    first, second = (1, 2), (1, 2, 3)
    assert rows.row("kind", "key", (first,), len) == b"2"
    assert rows.row("kind", "key", (first,), len) == b"2"
    assert rows.encoded == 1
    assert rows.row("kind", "key", (second,), len) == b"3"
    assert rows.row("other", "key", (second,), list) == b"[1,2,3]"
    assert rows.encoded == 3


def test_oldest_rows_are_evicted_over_the_memory_limit() -> None:
    rows = EncodedRows(max_bytes=50)
    for number in range(100):
        assert rows.row("kind", number, (number,), str) == f'"{number}"'.encode()
    assert len(rows._rows) < 20


async def test_concurrent_readers_share_a_body_even_if_too_large_to_cache() -> None:
    bodies, builds, tables = SharedBodies(max_bytes=100), 0, (1,)

    async def make() -> Body:
        nonlocal builds
        builds += 1
        await asyncio.sleep(1)
        return Body(b"x" * 90)

    async with asyncio.TaskGroup() as group:
        readers = [group.create_task(bodies.get("list", tables, make)) for _ in range(20)]
    assert len({id(task.result()) for task in readers}) == 1
    assert builds == 1
    await bodies.get("list", tables, make)
    assert builds == 2


async def test_new_table_version_replaces_the_cached_body() -> None:
    bodies = SharedBodies(max_bytes=100)

    async def make(size: int) -> Body:
        return Body(b"x" * size)

    first, second = (1,), (2,)
    original = await bodies.get("a", first, lambda: make(40))
    assert await bodies.get("a", first, lambda: make(1)) is original
    assert (await bodies.get("a", second, lambda: make(2))).body == b"xx"
    for key in "bcde":
        await bodies.get(key, first, lambda: make(45))
    assert bodies._bytes <= 100
    assert list(bodies._entries) == ["d", "e"]


async def test_error_affects_only_the_builder_and_other_readers_retry() -> None:
    bodies, tables, attempts = SharedBodies(), (1,), 0

    async def make() -> Body:
        nonlocal attempts
        attempts += 1
        attempt = attempts
        await asyncio.sleep(1)
        if attempt == 1:
            raise ValueError("the first fails")
        return Body(b"ok")

    first = asyncio.create_task(bodies.get("a", tables, make))
    await asyncio.sleep(0)
    second = asyncio.create_task(bodies.get("a", tables, make))
    with pytest.raises(ValueError, match="the first fails"):
        await first
    assert (await second).body == b"ok"


async def test_small_bodies_are_limited_by_their_number() -> None:
    async def make() -> Body:
        return Body(b"[]")

    bodies = SharedBodies()
    for key in range(MAX_BODIES + 5):
        await bodies.get(key, (1,), make)
    assert len(bodies._entries) == MAX_BODIES


async def test_encoded_rows_are_freed_with_their_objects() -> None:
    async with running() as world:
        node, rows = await world.node(), world.leader.server.queries.rows
        await world.evaluated((await world.register(job()))["EvalID"])
        for method in (jobs.LIST, jobs.GET, jobs.ALLOCATIONS):
            await world.get(method, "web")
        assert len(rows._rows) == 3
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        await world.sync_until([node], lambda: not node.allocs())
        assert (len(rows._rows), rows._bytes) == (0, 0)
