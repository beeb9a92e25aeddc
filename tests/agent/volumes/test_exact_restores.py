"""A restored volume is compared with its source, with a real agent and restic."""

import os
import stat
import struct

import pytest

from nomadpy.agent.volumes.backups import restic
from nomadpy.models.calls.volume_backups import VolumeTask
from nomadpy.rpc.methods import client
from tests.agent.volumes.test_consistent_backups import back_up, site  # noqa: F401
from tests.support.agent.replica_nodes import describe

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BIND_CAPABILITY = struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0)
NAMES = (
    b"caf\xe9",
    b"a\nb",
    b"-r *",
    b'\\"',
    b"n" * 255,
    b"\xc3\xa9",
    b"e\xcc\x81",
    b"\xef\xbf\xbd",
)


def acl(user):
    entries = [(1, 7, -1), (2, 7, user), (4, 5, -1), (16, 7, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def fill(root):
    for name in (*NAMES, "setuid", "capable", "acl", "private", "old", "future"):
        (root / os.fsdecode(name)).write_text(repr(name))
    for name, mode in (("sticky", 0o1777), ("setgid", 0o2750), ("read-only", 0o500)):
        (root / name).mkdir()
        (root / name / "empty").touch()
        (root / name).chmod(mode)
    with (root / "sparse").open("wb") as file:
        file.seek(8 << 20)
        file.write(b"middle")
        file.truncate(16 << 20)
    (root / "link").symlink_to("/missing")
    os.mkfifo(root / "fifo")
    os.mknod(root / "character", stat.S_IFCHR | 0o640, os.makedev(1, 3))
    os.mknod(root / "block", stat.S_IFBLK | 0o640, os.makedev(240, 300))
    os.link(root / "private", root / "sticky/second-name")
    os.link(root / "sticky/empty", root / "empty")
    for name in (".", "setuid", "link", "fifo", "setgid", "sparse"):
        os.lchown(root / name, 3_000_000_000, 999)
    for name, mode in (("setuid", 0o6755), ("private", 0), ("sparse", 0o4555)):
        (root / name).chmod(mode)
    os.setxattr(root, "user.root", b"\0\xff")
    os.setxattr(root / "old", "user.empty", b"")
    os.setxattr(root / "old", "trusted.note", b"x")
    for name in ("capable", "sparse"):
        os.setxattr(root / name, "security.capability", BIND_CAPABILITY)
    os.setxattr(root / "acl", "system.posix_acl_access", acl(7))
    os.setxattr(root / "setgid", "system.posix_acl_default", acl(8))
    for name, time_ns in (("old", -(10**18)), ("future", 5 * 10**18 + 1), ("link", 123)):
        os.utime(root / name, ns=(time_ns, time_ns), follow_symlinks=False)


def add_rarities(root):
    os.mknod(root / "socket", stat.S_IFSOCK | 0o600)
    (root / "latin-link").symlink_to(os.fsdecode(b"caf\xe9"))
    os.link(root / "link", root / "link-2", follow_symlinks=False)
    os.link(root / "fifo", root / "fifo-2")
    (root / "marked-link").symlink_to("old")
    os.setxattr(root / "marked-link", "trusted.note", b"x", follow_symlinks=False)
    os.setxattr(root / "future", b"user.caf\xe9", b"x")
    (root / "year-2400").touch()
    os.utime(root / "year-2400", (13_569_465_600,) * 2)


async def restore(host, backup):
    request = VolumeTask(
        id="r", node_id="n", volume_id="a", kind="restore", backup_id=backup.backup_id
    )
    reply = await host.call(client.RUN_VOLUME_TASK, request)
    assert reply.error == ""


async def test_a_restored_volume_equals_its_source(site):  # noqa: F811
    async with await site.node() as host:
        fill(root := await host.create("a"))
        before, backup = describe(root), await back_up(host, "a")
        # Nothing that the volume has gained since the backup may pass to the restored files.
        os.setxattr(root, "system.posix_acl_default", acl(9))
        os.setxattr(root, "user.later", b"x")
        await restore(host, backup)
        assert describe(root) == before
        assert (root / "sparse").stat().st_blocks * 512 < 2 << 20
        assert [backup.inexact for backup in await site.repository("a").backups()] == [""]


async def test_a_backup_counts_the_files_that_restic_cannot_restore_exactly(site):  # noqa: F811
    async with await site.node() as host:
        fill(root := await host.create("a"))
        add_rarities(root)
        before = describe(root)
        await restore(host, await back_up(host, "a"))
        after, (backup,) = describe(root), await site.repository("a").backups()
    different = {name for name in before if before[name] != after.get(name)} - {"socket"}
    assert different <= {
        "link",
        "link-2",
        "fifo",
        "fifo-2",
        "latin-link",
        "marked-link",
        "future",
        "year-2400",
    }
    assert backup.inexact.split("; ") == [
        "extended attribute names that are not UTF-8 (1)",
        "extended attributes of symlinks (1)",
        "hard links to symlinks or special files (4)",
        "symlink targets that are not UTF-8 (1)",
        "times outside the years 1678 to 2261 (1)",
    ]


async def test_only_an_unchanged_volume_is_not_read_again_and_it_still_gets_its_own_backup(
    site,  # noqa: F811
    monkeypatch,
):
    unread, run = [], restic._run

    async def count_unread(command, *arguments):
        if "backup" not in command:
            return await run(command, *arguments)
        output, warnings = await run([*command, "--json"], *arguments)
        unread.append("--ignore-inode" in command and b'"files_new":0' in output)
        return output, warnings

    monkeypatch.setattr(restic, "_run", count_unread)
    async with await site.node() as host:
        file = await host.create("a") / "file"
        for set_id, text in (("1", "old"), ("2", ""), ("3", "new")):
            if text:
                file.write_text(text)
                os.utime(file, (1, 1))
            reply = await back_up(host, "a", set_id=set_id)
            assert describe(await site.restore("a", reply)) == describe(file.parent)
    backups = await site.repository("a").backups()
    assert [backup.set_id for backup in backups] == ["1", "2", "3"]
    assert backups[0].time < backups[1].time < backups[2].time
    assert unread == [False, True, False]
