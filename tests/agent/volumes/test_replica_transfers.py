"""Replicas between two agents, with real workers, rsync, tasks and file systems."""

import asyncio
import os
import stat
from pathlib import Path

import pytest
from msgspec.structs import replace

from nomadpy.agent.volumes.host_volumes import VolumeInUseError
from nomadpy.models.nodes.volume_backup import copies_on
from nomadpy.models.nodes.volume_replica import HELD_ATTRIBUTE, RSYNC_ATTRIBUTE, replica_bytes
from nomadpy.rpc.methods import client
from nomadpy.runtime.errors import NomadError
from tests.support.agent.replica_nodes import describe, disk, node
from tests.support.waiting import until

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.slow,
    pytest.mark.needs_root,
    pytest.mark.rotating(4),
]

MB = 1 << 20
COUNTER = "while :; do n=$((n+1)); echo $n >>a/log; echo $n >>b/log; done"


@pytest.fixture
def root(tmp_path):
    with disk(tmp_path / "disk") as path:
        yield path


def fill(path):
    (path / "dir" / "empty").mkdir(parents=True)
    (path / "dir" / "table").write_bytes(os.urandom(4 * MB))
    for name in ("--delete", "a\nb*", os.fsdecode(b"\xff"), "x" * 255, "setuid"):
        (path / name).write_text("same")
    (path / "nothing").touch()
    os.chown(path / "setuid", 70, 71)
    (path / "setuid").chmod(0o4710)
    os.link(path / "setuid", path / "dir" / "hard")
    (path / "link").symlink_to("../../nowhere")
    os.mkfifo(path / "fifo")
    os.mknod(path / "null", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    with (path / "sparse").open("wb") as file:
        file.write(b"start")
        file.truncate(16 * MB)
    for each in (path, path / "dir" / "table"):
        os.chown(each, 72, 73)
        os.setxattr(each, "user.origin", b"\0source")


async def test_a_promoted_replica_equals_the_volume_and_only_changes_are_sent(root):
    async with node(root / "1") as source, node(root / "2") as target:
        assert RSYNC_ATTRIBUTE in source.attributes
        fill(path := await source.create("a"))
        first = await source.send(target, "a")
        assert 4 * MB < first.sent_bytes < 5 * MB
        original = describe(path)

        idle = await source.send(target, "a")
        assert (idle.generations["a"].id, idle.pause_s) == (first.generations["a"].id, 0)
        assert idle.generations["a"].time > first.generations["a"].time
        assert idle.sent_bytes < 200
        assert target.attributes[HELD_ATTRIBUTE] == "a"
        assert replica_bytes(target.agent.registration.node) >= 4 * MB
        assert stat.S_IMODE((target.volumes / ".replicas").stat().st_mode) == 0o700

        (path / "dir").rename(path / "renamed")
        (path / "--delete").unlink()
        with (path / "renamed" / "table").open("r+b") as file:
            file.write(b"changed")
        second = await source.send(target, "a", unused=True)
        assert second.sent_bytes < MB / 10
        copy = await target.promote("a", second.generations["a"], epoch=1)
        assert describe(copy) == describe(path)
        assert (copy / "sparse").stat().st_blocks < 100

        (copy / "setuid").write_text("written after the promotion")
        assert not (await target.act("promote", "a", second.generations["a"], epoch=1)).error
        assert (copy / "setuid").read_text() == "written after the promotion"
        await target.delete("a")
        assert describe(await target.promote("a", first.generations["a"], epoch=2)) == original


async def test_a_withdrawn_or_demoted_volume_is_a_replica_until_it_is_set_aside_or_deleted(root):
    async with node(root / "1") as source, node(root / "2") as target:
        fill(path := await source.create("a"))
        expected = describe(path)
        assert not (await source.send(target, "a", warm_up=True)).generations
        sent = await source.send(target, "a", unused=True, urgent=True)
        assert sent.sent_bytes < MB
        generation = sent.generations["a"]
        await target.promote("a", generation, epoch=1)
        assert (await target.act("withdraw", "a", epoch=1)).generations == [generation]
        await target.delete("a")
        assert describe(await target.promote("a", generation, epoch=2)) == expected

        assert (await source.act("demote", "a", generation, epoch=2)).generations == [generation]
        await source.delete("a")
        assert (await target.send(source, "a", epoch=2)).sent_bytes < MB
        assert (await source.act("delete", "a", epoch=1)).generations
        for _ in range(2):
            assert (await source.act("set-aside", "a")).error == ""
        (copy,) = copies_on(source.agent.registration.node)
        assert (copy.name, describe(Path(copy.host_path))) == ("a", expected)
        assert (await target.act("delete", "a", epoch=2)).generations == []
        assert HELD_ATTRIBUTE not in {**source.attributes, **target.attributes}


@pytest.mark.parametrize("ending", ["cancel", "fence"])
async def test_an_interrupted_transfer_commits_nothing_and_resumes(root, ending):
    slow = {"host_volumes.replica_rate": "1MiB"}
    async with node(root / "1", options=slow) as source, node(root / "2") as target:
        small, large = await source.create("a"), await source.create("b")
        first = await source.send(target, "a", "b")
        (small / "file").write_text("new")
        (large / "file").write_bytes(os.urandom(40 * MB))
        request = source.transfer(target, "a", "b")
        await target.call(client.EXPECT_REPLICA, request)
        sending = asyncio.create_task(source.call(client.SEND_REPLICA, request))
        incoming = target.volumes / ".replicas/b/incoming"
        await until(lambda: any(file.stat().st_size > MB for file in incoming.iterdir()))
        if ending == "fence":
            await target.act("fence", "b", epoch=1)
        else:
            await source.call(client.SEND_REPLICA, replace(request, cancel=True))
        assert "canceled" in (await sending).error
        for name in "ab":
            assert (await target.act("list", name)).generations == [first.generations[name]]
        resumed = await source.send(target, "a", "b", epoch=1, urgent=True)
        assert resumed.sent_bytes < 39.5 * MB
        assert describe(await target.promote("b", resumed.generations["b"], 2)) == describe(large)
        assert not list((source.volumes / ".captures").iterdir())


async def test_the_volumes_of_a_busy_task_are_captured_at_one_moment(root):
    async with node(root / "1") as source, node(root / "2") as target:
        paths = [await source.create(name) for name in "ab"]
        await source.run(["/bin/sh", "-c", COUNTER], "a", "b")
        await until((paths[1] / "log").exists)
        with pytest.raises(VolumeInUseError):
            await source.send(target, "a", "b", unused=True)
        sent = await source.send(target, "a", "b")
        copies = [await target.promote(name, sent.generations[name]) for name in "ab"]
        first, second = ((copy / "log").read_text().count("\n") for copy in copies)
        assert first - second in (0, 1)
        await until(lambda: (paths[0] / "log").read_text().count("\n") > first)


async def test_a_capture_that_exceeds_its_pause_leaves_the_last_generation(root):
    async with node(root / "1") as source, node(root / "2") as target:
        paths = [await source.create(name) for name in "ab"]
        first = await source.send(target, "a")
        await source.run(["/bin/sh", "-c", COUNTER], "a", "b")
        await until((paths[1] / "log").exists)
        failed = await source.send(target, "a", pause_limit_s=1e-6, may_fail=True)
        assert failed.problem == "pause"
        assert (await target.act("list", "a")).generations == [first.generations["a"]]


async def test_a_transfer_that_would_fill_the_target_fails_and_keeps_the_replica(root, tmp_path):
    with disk(tmp_path / "small", "tmpfs", "10M") as small:
        async with node(root / "1") as source, node(small) as target:
            path = await source.create("a")
            (path / "file").write_bytes(os.urandom(3 * MB))
            await source.send(target, "a")
            # This fits only in place of the hourly generation.
            (path / "file").write_bytes(os.urandom(5 * MB))
            last, expected = await source.send(target, "a"), describe(path)
            (path / "file").write_bytes(os.urandom(5 * MB))
            assert (await source.send(target, "a", may_fail=True)).problem == "space"
            assert describe(await target.promote("a", last.generations["a"])) == expected


async def test_a_stream_needs_the_secret_and_a_current_epoch(root):
    async with node(root / "1") as source, node(root / "2") as target:
        await source.create("a")
        request = source.transfer(target, "a")
        await target.call(client.EXPECT_REPLICA, replace(request, secret="another"))
        assert "does not expect" in (await source.call(client.SEND_REPLICA, request)).error
        await source.send(target, "a", epoch=1)
        assert "its epoch is 1" in (await source.call(client.SEND_REPLICA, request)).error
        await target.act("fence", "a", epoch=2)
        assert "not a valid volume ID" in (await target.act("fence", "../a")).error
    async with node(root / "2") as restarted:
        with pytest.raises(NomadError, match="its epoch is 2, not 0"):
            await restarted.call(client.EXPECT_REPLICA, request)
