"""The log stays writable on a real file system that something else has filled."""

import contextlib
import errno
import os
import shutil
import subprocess

import pytest

from nomadpy.raft.storage.file_operations import RealFiles
from nomadpy.raft.storage.journal import Journal
from nomadpy.raft.storage.reserve import ReservingFiles

pytestmark = pytest.mark.real_time

MIB = 1 << 20
ENTRY = bytes(range(250)) * 200


@pytest.fixture(params=["tmpfs", "ext4"])
def disk(request, tmp_path):
    path, image = tmp_path / "disk", tmp_path / "image"
    path.mkdir()
    source = ["-t", "tmpfs", "-o", "size=16m", "tmpfs"]
    if request.param == "ext4":
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", image, "24M"], check=True)
        source = ["-o", "loop", image]
    subprocess.run(["mount", *source, path], check=True)
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


def fill(disk):
    with (disk / "filler").open("ab", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(4096))
    assert shutil.disk_usage(disk).free == 0


def opened(disk, reserve_mb=4, **options):
    files = ReservingFiles(str(disk), reserve_mb * MIB)
    return contextlib.closing(Journal(files, str(disk), **options))


def append(journal, count=1):
    for _ in range(count):
        journal.append(ENTRY, journal.last_index + 1, journal.term)
        journal.sync()


@pytest.mark.parametrize("segment_bytes", [64 * MIB, MIB // 2])
def test_appends_votes_and_restarts_succeed_while_a_task_takes_all_free_space(disk, segment_bytes):
    for term in (1, 2):
        with opened(disk, segment_bytes=segment_bytes) as journal:
            journal.set_hard_state(term, "a")
            for _ in range(15):
                append(journal)
                fill(disk)
    with opened(disk) as journal:
        assert [entry[0] for entry in journal.entries] == [ENTRY] * 30


@pytest.mark.parametrize(("reserve_mb", "entries"), [(0, range(1, 4)), (4, range(75, 90))])
def test_an_exhausted_reserve_fails_the_write_and_keeps_earlier_ones(disk, reserve_mb, entries):
    with opened(disk, reserve_mb) as journal:
        append(journal)
        fill(disk)
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            append(journal, 100)
    (disk / "filler").unlink()
    assert journal.syncs in entries
    with contextlib.closing(Journal(RealFiles(), str(disk))) as reopened:
        assert [entry[0] for entry in reopened.entries] == [ENTRY] * journal.syncs


def test_the_reserve_is_restored_when_space_is_freed(disk):
    with opened(disk) as journal:
        for _ in range(2):
            append(journal)
            fill(disk)
            append(journal, 70)
            (disk / "filler").unlink()
        assert journal.syncs == 142


def test_finished_segments_hold_no_reserve(disk):
    with opened(disk, segment_bytes=1000) as journal:
        append(journal, 4)
    assert sum(file.stat().st_blocks * 512 for file in disk.iterdir()) < 4.5 * MIB
