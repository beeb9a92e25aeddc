"""Snapshots are staged, fully verified and installed atomically."""

import errno
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.raft.config import PeerSpec
from nomadpy.raft.membership_history import Configuration
from nomadpy.raft.storage.snapshots import SnapshotHeader, SnapshotStore
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import CorruptionError
from nomadpy.simulator.disk import MemoryFiles

DIRECTORY = "/snapshots"
CLUSTER = Configuration("c", (PeerSpec("a", "one", "h:1"),))


def header(index: int) -> SnapshotHeader:
    return SnapshotHeader(index, 2, CLUSTER)


def store(files: MemoryFiles) -> tuple[SnapshotStore, list[str]]:
    opened = SnapshotStore(files, DIRECTORY)
    return opened, opened.load()


def store_with_snapshot(files: MemoryFiles, index: int, chunks: list[bytes]) -> SnapshotStore:
    opened, _ = store(files)
    opened.write(header(index), lambda: iter(chunks))
    opened.adopt(header(index))
    return opened


@settings(max_examples=60, deadline=None)
@given(chunks=st.lists(st.binary(max_size=3000), max_size=20))
def test_a_snapshot_reads_back_chunk_by_chunk(chunks: list[bytes]) -> None:
    files = MemoryFiles()
    store_with_snapshot(files, 7, chunks)
    reopened, damaged = store(files.power_cut(SeededEntropy(1)))
    assert not damaged
    assert reopened.latest == header(7)
    assert list(reopened.chunks(header(7))) == chunks


def test_the_two_newest_are_kept() -> None:
    files = MemoryFiles()
    for index in (5, 9, 12):
        store_with_snapshot(files, index, [b"%d" % index])
    reopened, _ = store(files)
    assert [h.index for h in reopened.headers] == [9, 12]
    assert list(reopened.chunks(header(9))) == [b"9"]


def test_truncation_or_corruption_anywhere_is_detected() -> None:
    files = MemoryFiles()
    opened = store_with_snapshot(files, 7, [b"one", b"", b"two" * 10])
    path = opened.path(header(7))
    data = files.read(path)
    for offset in range(len(data)):
        copy = MemoryFiles()
        opened, _ = store(copy)
        file = copy.append(path)
        file.write(data[:offset] + bytes([data[offset] ^ 0x21]) + data[offset + 1 :])
        reopened, damaged = store(copy)
        assert reopened.latest is None
        assert len(damaged) == 1
        copy = MemoryFiles()
        opened, _ = store(copy)
        copy.append(path).write(data[:offset])
        assert store(copy)[0].latest is None
    copy = MemoryFiles()
    store(copy)
    copy.append(path).write(data + b"x")
    assert store(copy)[0].latest is None


def test_a_crash_while_writing_leaves_the_older_snapshot() -> None:
    for seed in range(20):
        files = MemoryFiles()
        opened = store_with_snapshot(files, 7, [b"old"])

        def chunks() -> Iterator[bytes]:
            yield b"new"
            raise OSError(errno.ENOSPC, "full")

        with pytest.raises(OSError, match="full"):
            opened.write(header(9), chunks)
        reopened, damaged = store(files.power_cut(SeededEntropy(seed)))
        assert reopened.latest == header(7)
        assert not damaged
        assert not [p for p in reopened._files.list(DIRECTORY) if "partial" in p]


def test_received_snapshot_counts_only_when_complete_and_verified() -> None:
    files = MemoryFiles()
    opened = store_with_snapshot(files, 7, [b"one", b"two"])
    data = opened.read(header(7), 0, 1 << 20)
    assert data is not None
    target = MemoryFiles()
    receiving, _ = store(target)
    receiver = receiving.receiver(7, 2)
    assert receiver.take(0, data[:10], last=False)
    receiving.sync(receiver)
    assert not receiver.take(5, data[5:10], last=False)
    assert not receiver.take(20, data[20:], last=True)
    assert receiver.expected == 10
    assert receiver.take(10, data[10:], last=True)
    assert receiver.header is None
    receiving.sync(receiver)
    assert receiver.header == header(7)
    assert store(target.killed())[0].latest is None  # staged is not installed
    target = MemoryFiles()
    receiving, _ = store(target)
    receiver = receiving.receiver(7, 2)
    receiver.take(0, data, last=True)
    receiving.sync(receiver)
    receiving.install(header(7))
    assert store(target.power_cut(SeededEntropy(1)))[0].latest == header(7)


def test_corrupt_or_mismatched_received_snapshot_is_rejected() -> None:
    opened = store_with_snapshot(MemoryFiles(), 7, [b"one", b"two"])
    data = opened.read(header(7), 0, 1 << 20)
    assert data is not None
    for announced, body in ((7, data[:-1]), (7, data[:40] + b"!" + data[41:]), (8, data)):
        receiving, _ = store(MemoryFiles())
        receiver = receiving.receiver(announced, 2)
        receiver.take(0, body, last=True)
        with pytest.raises(CorruptionError):
            receiving.sync(receiver)
        assert receiver.header is None


def test_failed_snapshot_frees_its_space() -> None:
    files = MemoryFiles()
    opened = SnapshotStore(files, DIRECTORY)
    for operation in ("write", "sync", "rename"):
        files.fail(operation, errno.ENOSPC, where=lambda path: "local-" in path)
        with pytest.raises(OSError, match="No space"):
            opened.write(header(7), lambda: iter([b"x" * 100]))
        assert files.paths() == []
    opened.write(header(8), lambda: iter([b"y"]))
    opened.adopt(header(8))
    assert list(opened.chunks(header(8))) == [b"y"]


def test_corrupt_snapshot_is_removed_after_a_new_one_is_saved() -> None:
    files = MemoryFiles()
    opened = SnapshotStore(files, DIRECTORY)
    for index in (1, 2):
        opened.write(header(index), lambda: iter([b"x"]))
    path = opened.path(header(2))
    files.damage(path, 40, b"?")
    reopened = SnapshotStore(files, DIRECTORY)
    (message,) = reopened.load()
    assert path in message
    assert path in files.paths()
    reopened.write(header(3), lambda: iter([b"x"]))
    reopened.adopt(header(3))
    assert path not in files.paths()
