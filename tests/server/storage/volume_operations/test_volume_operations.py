"""Moves, restores and schedules on simulated servers, with leader crashes and nodes whose calls fail."""

import asyncio
import contextlib

import pytest

from nomadpy.models.nodes.volume_backup import BackupPolicy
from nomadpy.rpc.methods import host_volumes, nodes
from nomadpy.runtime.errors import NomadError
from tests.support.server.server_world import body, job
from tests.support.server.volume_storage import storage


async def moves_under_faults(seed):
    async with storage(seed, servers=5) as s:
        await s.create()
        request = {"Name": "v", "Type": "host", "Source": "data", "Sticky": True}
        await s.world.register(job("db", count=1, group={"Volumes": {"v": request}}))
        await s.runs_and_is_idle()
        s.failures.update(lost=0.2, task=0.1)
        moved = 0
        for number in range(6):
            source = s.volume.node_id
            await s.start(host_volumes.MOVE)
            if number == 5:
                await s.until(lambda: s.volume.operation.step in ("final-backup", ""))
                with contextlib.suppress(NomadError):
                    await s.start(host_volumes.CANCEL)
            await s.runs_and_is_idle(crash_at=s.rng.randrange(40) if number < 2 else -1)
            assert (s.volume.node_id == source) == bool(s.volume.operation.error)
            assert [node.node.id for node in s.nodes if node.data is not None] == [s.volume.node_id]
            moved += s.volume.node_id != source
        assert moved


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
async def test_a_moved_volume_keeps_every_write_and_one_copy(seed):
    await moves_under_faults(seed)


async def test_control_a_move_that_does_not_stop_the_writer_is_caught(monkeypatch):
    async def skip(*_):
        pass

    monkeypatch.setattr("nomadpy.server.storage.volume_operations.runner.stop_users", skip)
    with pytest.raises((AssertionError, ExceptionGroup)) as caught:
        await moves_under_faults(0)
    assert "stale data" in str(caught.getrepr())


async def test_a_volume_is_unavailable_until_a_partial_restore_is_repeated():
    async with storage() as s:
        await s.create()
        await s.start(host_volumes.BACK_UP)
        await s.until(lambda: not s.volume.is_busy)
        s.failures["task"] = 1
        await s.start(host_volumes.RESTORE, backup="0")
        await s.until(lambda: not s.volume.is_busy)
        assert (s.volume.state, s.volume.operation.error) == ("unavailable", "disk full")
        with pytest.raises(NomadError, match="restore it again"):
            await s.start(host_volumes.BACK_UP)
        s.failures["task"] = 0
        assert body(await s.start(host_volumes.RESTORE, backup="0"))["Step"] == "restore"
        await s.until(lambda: not s.volume.is_busy)
        assert s.volume.state == "ready"


async def test_a_schedule_runs_once_per_period_across_a_leader_change():
    async with storage(servers=3) as s:
        with pytest.raises(NomadError, match="schedule: "):
            await s.create(backup=BackupPolicy(schedule="often"))
        await s.create(backup=BackupPolicy(schedule="*/20 * * * * * *"))
        await s.until(lambda: True)
        while not s.volume.last_backup_time:
            await asyncio.sleep(1)
        later = asyncio.get_running_loop().time() + 45
        await s.until(lambda: True, crash_at=0)
        await asyncio.sleep(later - asyncio.get_running_loop().time())
        assert len(s.repository) == 3


async def test_a_move_ends_if_its_source_is_removed_before_the_cleanup():
    async with storage() as s:
        await s.create()
        (source,) = (node for node in s.nodes if node.offered)
        await s.start(host_volumes.MOVE)
        await s.until(lambda: s.volume.operation.step == "cleanup")
        s.failures["lost"], source.is_silent = 1, True
        await s.world.write(nodes.PURGE, source.node.id)
        await s.until(lambda: not s.volume.is_busy)
        assert "the volume moved, but a copy" in s.volume.operation.error
