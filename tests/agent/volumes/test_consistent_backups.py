"""Backups of volumes that are being written, with a real agent, tasks and restic."""

import asyncio
import itertools
import os
import subprocess
import time

import pytest

from nomadpy.agent.volumes.backups import point_in_time
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.calls.volume_backups import VolumeTask
from nomadpy.rpc.methods import client
from tests.support.agent.replica_nodes import describe, disk, node
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.rotating(4)]

COUNTER = "while :; do n=$((n+1)); echo $n >>a/log; echo $n >>b/log; sleep 0.01; done"
numbers = itertools.count()


class Site:
    def __init__(self, path):
        self.path = path
        (path / "password").write_text("password")
        self.block = VolumeBackupsBlock(repository=str(path), password_file=str(path / "password"))

    def repository(self, name):
        return Repository(self.block, self.path / "cache", "default", name)

    async def node(self):
        await self.repository("a").ensure()
        return node(self.path / "disk", volume_backups=self.block)

    async def restore(self, name, reply):
        await self.repository(name).restore(reply.backup_id, self.path / reply.backup_id)
        return self.path / reply.backup_id / name

    async def labels(self):
        return [backup.consistent for backup in await self.repository("a").backups()]


@pytest.fixture
def site(tmp_path):
    with disk(tmp_path / "disk", size="40M"):
        yield Site(tmp_path)


async def back_up(host, name, **fields):
    request = VolumeTask(
        id=str(next(numbers)), node_id="n", volume_id=name, kind="backup", **fields
    )
    reply = await host.call(client.RUN_VOLUME_TASK, request)
    assert reply.error == ""
    return reply


async def test_backups_with_one_capture_id_hold_the_same_moment(site):
    async with await site.node() as host:
        paths = [await host.create(name) for name in "ab"]
        await host.run(["/bin/sh", "-c", COUNTER], "a", "b")
        await until((paths[1] / "log").exists)
        counts, ends_ns = [], []
        for name, other in ("ab", "ba"):
            reply = await back_up(host, name, capture_id="one", companions=[other])
            assert reply.inconsistent == ""
            ends_ns.append(time.time_ns())
            counts.append((await site.restore(name, reply) / "log").read_text().count("\n"))
        assert counts[0] - counts[1] in (0, 1)
        (first,), (second,) = [await site.repository(name).backups() for name in "ab"]
        assert first.capture_id == second.capture_id != ""
        # The second upload started later, but has none of the writes since the capture.
        assert first.time == second.time < ends_ns[0]
        assert not list((host.volumes / ".captures").iterdir())


async def test_an_inconsistent_backup_is_stored_but_spares_the_last_consistent_one(site):
    async with await site.node() as host:
        paths = [await host.create(name) for name in "ab"]
        await back_up(host, "a", keep=1)
        with subprocess.Popen(["sh", "-c", COUNTER], cwd=host.volumes) as outsider:
            try:
                await until((paths[1] / "log").exists)
                assert "no task mounts it" in (await back_up(host, "a", keep=1)).inconsistent
            finally:
                outsider.kill()
        assert await site.labels() == [True, False]


async def test_a_volume_too_large_to_copy_lends_its_old_files(site, monkeypatch):
    monkeypatch.setattr(point_in_time, "COLD_S", 1.0)
    async with await site.node() as host:
        path, other = [await host.create(name) for name in "ab"]
        (path / "photos").mkdir()
        (path / "photos/link").symlink_to("../video")
        for name in ("photos/1", "video"):
            (path / name).write_bytes(os.urandom(11 << 20))
        await host.run(["/bin/sh", "-c", COUNTER], "a", "b")
        await until((other / "log").exists)
        await asyncio.sleep(2)
        reply = await back_up(host, "a")
        assert (reply.inconsistent, await site.labels()) == ("", [True])
        assert describe(await site.restore("a", reply)) | {"log": 0} == describe(path) | {"log": 0}


async def test_a_backup_starts_over_from_a_copy_if_a_borrowed_file_changes(site, monkeypatch):
    monkeypatch.setattr(point_in_time, "COLD_S", 0.0)
    monkeypatch.setattr(point_in_time, "COPY_BYTES", 0)
    original = Repository.back_up

    async def write_first(*arguments, **options):
        with (path / "file").open("a") as file:
            file.write("+")
        return await original(*arguments, **options)

    async with await site.node() as host:
        path = await host.create("a")
        (path / "file").write_text("old")
        await asyncio.sleep(2)
        monkeypatch.setattr(Repository, "back_up", write_first)
        reply = await back_up(host, "a")
        assert await site.labels() == [True]
        assert (await site.restore("a", reply) / "file").read_text() == "old+"
