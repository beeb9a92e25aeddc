"""Scheduled snapshots: leader-only atomic writes, retention, failure reports and restores."""

import asyncio
import logging
import os
from pathlib import Path
from typing import IO

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.calls import Write
from nomadpy.rpc.methods import operator
from nomadpy.runtime.errors import CorruptionError
from nomadpy.server.cluster.snapshots.files import UNVERIFIED, SnapshotFolder
from nomadpy.server.cluster.snapshots.snapshot_agent import SnapshotAgent
from nomadpy.server.kernel.settings import SnapshotSettings
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.server.server_world import World, job, running


def files(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.snap"))


def scheduled(directory: Path, *, interval_s: float = 60.0, retain: int = 3) -> SnapshotSettings:
    return SnapshotSettings(path=str(directory), interval_s=interval_s, retain=retain)


def agent_of(world: World) -> SnapshotAgent:
    agent = world.leader.server.snapshots
    assert agent is not None
    return agent


@pytest.mark.slow
async def test_the_leader_saves_immediately_and_then_on_schedule_and_keeps_the_newest(
    tmp_path: Path,
) -> None:
    directory = tmp_path / "snapshots"
    async with running(3, snapshots=scheduled(directory)) as world:
        await world.register(job("web"))
        await world.until(lambda: len(files(directory)) == 1, "the first snapshot")
        assert files(directory)[0].stat().st_mode & 0o777 == 0o600
        assert directory.stat().st_mode & 0o777 == 0o700
        await asyncio.sleep(50)
        assert len(files(directory)) == 1
        await world.until(lambda: len(files(directory)) == 2, "the second snapshot")
        first = files(directory)[0]
        await world.until(lambda: not first.exists(), "the first to make room", seconds=200)
        assert len(files(directory)) == 3
        assert [s.process.server.snapshots.saved for s in world.servers if s.process].count(0) == 2  # type: ignore[union-attr]
        stats = agent_of(world).stats()
        assert stats["saved"] == "4"
        assert stats["last_error"] == ""
        assert stats["last_snapshot"] == str(files(directory)[-1])


async def test_leader_change_does_not_shift_the_schedule(
    tmp_path: Path,
) -> None:
    async with running(3, snapshots=scheduled(tmp_path)) as world:
        await world.until(lambda: len(files(tmp_path)) == 1, "the first snapshot")
        old = world.leading
        leader = world.leader
        await asyncio.sleep(20)
        await old.crash(power=False)
        await world.has_leader(not_=leader)
        await asyncio.sleep(20)
        assert len(files(tmp_path)) == 1
        await world.until(lambda: len(files(tmp_path)) == 2, "the second", seconds=40)


async def test_a_scheduled_snapshot_restores_what_it_holds(tmp_path: Path) -> None:
    async with running(3, snapshots=scheduled(tmp_path)) as world:
        await world.register(job("kept"))
        await world.settled()
        count = len(files(tmp_path))
        await world.until(lambda: len(files(tmp_path)) > count, "a snapshot", seconds=90)
        data = files(tmp_path)[-1].read_bytes()
        await world.register(job("lost"))
        async with world.leader.server.open(operator.SNAPSHOT_RESTORE, Write()) as stream:
            await stream.send(data)
            await stream.finish()
            assert await stream.receive() is None
        assert [j.id for j in world.state.jobs(None)] == ["kept"]


async def test_unwritable_directory_is_reported_and_retried(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    blocked = tmp_path / "file"
    blocked.write_text("not a folder")
    with caplog.at_level(logging.INFO):
        async with running(1, snapshots=scheduled(blocked)) as world:
            agent = agent_of(world)
            await world.until(lambda: agent.failures_in_a_row == 2, "two failures", seconds=200)
            assert "file" in agent.stats()["last_error"]
            assert agent.stats()["failed"] == "2"
            blocked.unlink()
            await world.until(lambda: agent.saved == 1, "a snapshot", seconds=100)
            assert agent.failures_in_a_row == 0
            assert agent.stats()["last_error"] == ""
    assert "scheduled snapshot failed" in caplog.text


async def test_a_snapshot_that_does_not_read_back_leaves_no_file(tmp_path: Path) -> None:
    async with running(1) as world:
        snapshot = world.state
        directory = SnapshotFolder(str(tmp_path), "nomad")
        meta = archive.Meta(id="x", index=snapshot.index, term=1)
        chunks = list(persist.write(snapshot))
        with pytest.raises(CorruptionError):
            directory.write(meta, 1_795_393_293_000_000_000, chunks[:-1], SCHEMA)
        assert not list(tmp_path.iterdir())
        path = directory.write(meta, 1_795_393_293_000_000_000, chunks, SCHEMA)
        assert path.name == f"nomad-20261123T002133.000Z-{snapshot.index}.snap"
        assert directory.newest() == (1_795_393_293_000, path)


def test_retention_deletes_only_files_with_the_prefix(tmp_path: Path) -> None:
    names = [f"nomad-20261123T00000{n}.000Z-7.snap" for n in range(5)]
    others = ["nomad.snap", "by-hand-20261123T000000.000Z-7.snap", "nomad-2026.snap", "notes.txt"]
    torn = "nomad-20261123T000009.000Z-9.snap" + UNVERIFIED
    for name in (*names, *others, torn):
        (tmp_path / name).write_text("")
    assert sorted(SnapshotFolder(str(tmp_path), "nomad").keep(2)) == [*names[:3], torn]
    assert {p.name for p in tmp_path.iterdir()} == {*names[3:], *others}


async def test_verification_bypasses_the_page_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    done: list[tuple[str, int]] = []
    advise, read = os.posix_fadvise, archive.read

    def recording_advise(descriptor: int, offset: int, length: int, advice: int) -> None:
        assert (offset, length, advice) == (0, 0, os.POSIX_FADV_DONTNEED)
        done.append(("forgotten", os.fstat(descriptor).st_ino))
        advise(descriptor, offset, length, advice)

    def recording_read(file: IO[bytes], *args) -> archive.Contents:
        done.append(("read", os.fstat(file.fileno()).st_ino))
        return read(file, *args)

    monkeypatch.setattr(os, "posix_fadvise", recording_advise)
    monkeypatch.setattr(archive, "read", recording_read)
    state = StateStore(SCHEMA).snapshot()
    meta = archive.Meta(id="1", index=state.index, term=1)
    path = SnapshotFolder(str(tmp_path), "nomad").write(meta, 10**18, persist.write(state), SCHEMA)
    inode = path.stat().st_ino
    assert done == [("forgotten", inode), ("read", inode)]


def test_a_file_whose_name_has_an_impossible_date_is_left_alone(tmp_path: Path) -> None:
    misdated = tmp_path / "nomad-20269999T999999.000Z-1.snap"
    misdated.touch()
    directory = SnapshotFolder(str(tmp_path), "nomad")
    assert directory.newest() is None
    assert directory.keep(0) == []
    assert misdated.exists()


async def test_a_snapshot_dated_in_the_future_neither_stops_nor_displaces_new_ones(
    tmp_path: Path,
) -> None:
    future = tmp_path / "nomad-21000101T000000.000Z-1.snap"
    future.touch()
    async with running(1, snapshots=scheduled(tmp_path, interval_s=10, retain=1)) as world:
        await world.until(lambda: not future.exists(), "a new snapshot")
        assert [str(path) for path in files(tmp_path)] == [agent_of(world).stats()["last_snapshot"]]
