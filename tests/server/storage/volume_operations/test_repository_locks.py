"""One client at a time holds a backup repository's lock, across elections and lost connections."""

import asyncio

import pytest

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.repository_lock import RepositoryLock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import UnreachableError
from tests.support.server.server_world import running


class Holder:
    def __init__(self, node, server, events):
        self.server, self.events, self.error = server, events, None
        self.lock = RepositoryLock(self, lambda: (node.id, node.node.secret_id), SystemEntropy())

    async def call(self, method, request, *, timeout_s):
        if self.error:
            raise self.error
        return await self.server.server.call(method, request, timeout_s=timeout_s)

    async def work(self, repository="default"):
        async with self.lock.hold(repository):
            self.events.append("start")
            try:
                await asyncio.sleep(50)
            finally:
                self.events.append("end")


async def holders(world):
    events, server = [], next(iter(world.followers), world.leader)
    return events, *[Holder(await world.node(name), server, events) for name in ("n0", "n1")]


@pytest.mark.parametrize(
    ("other", "expected"), [("default", "start end start end"), ("team", "start start end end")]
)
async def test_clients_take_turns_only_for_the_same_repository(other, expected):
    async with running() as world:
        events, first, second = await holders(world)
        await asyncio.gather(first.work(), second.work(other))
    assert events == expected.split()


@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_a_new_leader_respects_its_predecessors_lock(is_cut_off):
    async with running(3) as world:
        events, first, second = await holders(world)
        working = asyncio.create_task(first.work())
        await world.until(lambda: events, "the lock")
        first.error = UnreachableError("cut off") if is_cut_off else None
        await world.leading.crash(power=True)
        outcome, _ = await asyncio.gather(working, second.work(), return_exceptions=True)
    assert events == ["start", "end", "start", "end"]
    assert isinstance(outcome, BackupError) if is_cut_off else outcome is None


async def test_a_failure_reaches_the_caller_and_releases_the_lock():
    async with running() as world:
        _, first, second = await holders(world)
        with pytest.raises(BackupError, match="disk full"):
            async with first.lock.hold("default"):
                raise BackupError("disk full")
        await asyncio.wait_for(second.work(), 51)
