"""Operator snapshots: contents, validation, and restoring every server at the same index."""

import asyncio
import gc
import io
import sys
from collections.abc import AsyncIterator

import msgspec
import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.formats import HIGHEST
from nomadpy.models.calls import Read, Write
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.methods import jobs, operator
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.persistence import archive, persist
from tests.support.server.server_world import World, job, running


async def save(world: World, *, stale: bool = False) -> bytes:
    request = Read(options=QueryOptions(allow_stale=stale))
    async with world.leader.server.open(operator.SNAPSHOT_SAVE, request) as stream:
        head = msgspec.json.decode(await stream.receive() or b"")
        data = b"".join([chunk async for chunk in _chunks(stream)])
    assert len(data) == head["Size"]
    return data


async def _chunks(stream: object) -> AsyncIterator[bytes]:
    while (chunk := await stream.receive()) is not None:  # type: ignore[attr-defined]
        yield chunk


async def restore(world: World, data: bytes, *, follower: bool = False, warns: bool = False) -> str:
    """Restore a snapshot, and return the server's warning."""
    process = world.followers[0] if follower else world.leader
    async with process.server.open(operator.SNAPSHOT_RESTORE, Write()) as stream:
        for start in range(0, len(data), 50_000):
            await stream.send(data[start : start + 50_000])
        await stream.finish()
        warning = await stream.receive()
        assert (warning is not None) == warns
        assert warning is None or await stream.receive() is None
    return (warning or b"").decode()


async def test_a_restore_brings_the_saved_state_back_on_every_server() -> None:
    async with running(3) as world:
        await world.register(job("kept"))
        await world.settled()
        data = await save(world)
        saved = archive.read(io.BytesIO(data), SCHEMA)
        assert saved.counts["jobs"] == 1
        await world.register(job("lost"))
        await world.settled()
        before = world.state.index
        await restore(world, data, follower=True)
        assert [j.id for j in world.state.jobs(None)] == ["kept"]
        assert world.state.index > before
        assert world.state.table_index("jobs") > before
        await world.caught_up()
        sums = {s.process.store.checksum() for s in world.servers if s.process is not None}
        assert len(sums) == 1
        await world.register(job("later"))
        assert {j.id for j in world.state.jobs(None)} == {"kept", "later"}


@pytest.mark.parametrize("method", [jobs.GET, jobs.VERSIONS])
async def test_restore_wakes_object_watchers(method) -> None:
    async with running(1) as world:
        await world.register(job("web"))
        await world.settled()
        data = await save(world)
        saved = await world.read(method, "web")
        await world.register(job("web", count=2))
        await world.settled()
        index = (await world.read(method, "web")).index
        waiting = asyncio.create_task(world.read(method, "web", min_index=index))
        await restore(world, data)
        response = await asyncio.wait_for(waiting, 5)
        assert response.body == saved.body
        assert response.index > index
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(world.read(method, "web", min_index=response.index), 5)


async def test_a_restore_leaves_nothing_of_the_old_state_in_memory() -> None:
    async with running(1) as world:
        await world.register(job("web"))
        await world.settled()
        data = await save(world)
        # An unchanged row would be reused.
        await world.register(job("web", count=2))
        await world.settled()
        for method in (jobs.LIST, jobs.STATUSES, jobs.GET):
            await world.leader.server.call(method, Read(id="web"))
        old = world.state.job("default", "web")
        await restore(world, data)
        await world.settled()
        gc.collect()
        unshared = object()
        assert sys.getrefcount(old) == sys.getrefcount(unshared)


async def test_the_leaders_duties_start_again_with_the_restored_state() -> None:
    async with running(1) as world:
        data = await save(world)
        await world.node()
        await restore(world, data)
        node = await world.node()
        await world.register(job("web"))
        await world.until(lambda: len(node.wanted()) == 1, "the placement")


async def test_snapshot_restores_into_a_cluster_with_a_shorter_log() -> None:
    async with running(3) as world:
        for number in range(60):
            await world.register(job("web", Meta={"n": str(number)}))
        await world.settled()
        data = await save(world)
        old = world.state.index
    async with running(3) as world:
        assert world.state.index < old
        await restore(world, data)
        assert world.state.index > old
        stored_job = world.state.job("default", "web")
        assert stored_job is not None
        assert stored_job.version == 59


async def test_a_restore_survives_the_loss_of_a_server_and_a_restart_of_all() -> None:
    async with running(3) as world:
        await world.register(job("kept"))
        data = await save(world)
        await world.register(job("lost"))
        late = next(s for s in world.servers if s is not world.leading)
        await late.crash(power=True)
        await restore(world, data)
        await late.start()
        for server in world.servers:
            await server.crash(power=True)
        for server in world.servers:
            await server.start()
        await world.has_leader()
        await world.caught_up()
        for server in world.servers:
            assert server.process is not None
            assert [j.id for j in server.process.store.snapshot().jobs(None)] == ["kept"]


@pytest.mark.parametrize("damage", ["empty", "cut", "flipped", "not gzip"])
async def test_a_corrupt_snapshot_changes_nothing(damage: str) -> None:
    async with running(1) as world:
        await world.register(job("web"))
        await world.settled()
        data = await save(world)
        middle = len(data) // 2
        bad = {
            "empty": b"",
            "cut": data[:middle],
            "flipped": data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :],
            "not gzip": b"hello" * 100,
        }[damage]
        index = world.state.index
        with pytest.raises(InvalidRequestError):
            await restore(world, bad)
        assert world.state.index == index


async def test_second_restore_supersedes_the_first() -> None:
    async with running(1) as world:
        await world.register(job("web"))
        data = await save(world)
        results = await asyncio.gather(
            restore(world, data), restore(world, data), return_exceptions=True
        )
        assert [r for r in results if r == ""]
        assert world.state.job("default", "web") is not None


async def test_a_redacted_snapshot_is_not_restored() -> None:
    async with running(1) as world:
        data = await save(world)
        contents = archive.read(io.BytesIO(data), SCHEMA)
        redacted = io.BytesIO()
        bare = archive.without_secrets(archive.state_of(contents))
        archive.write(redacted, contents.meta, persist.write(bare))
        await world.register(job("later"))
        with pytest.raises(InvalidRequestError, match="a redacted snapshot"):
            await restore(world, redacted.getvalue())
        assert [j.id for j in world.state.jobs(None)] == ["later"]


async def test_a_snapshot_of_a_newer_log_format_does_not_finalize_an_upgrade() -> None:
    async with running() as world:
        data = await save(world)
    assert archive.read(io.BytesIO(data), SCHEMA).log_format == HIGHEST
    async with running(log_formats=(1, HIGHEST - 1)) as world:
        world.leader.server.core.common_format = lambda: HIGHEST
        with pytest.raises(InvalidRequestError, match="nomadpy cluster finalize"):
            await restore(world, data)
