"""The agent's database survives crashes and corruption."""

import os
import random
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import TaskHandle
from nomadpy.agent.runner.task_machine import TaskMachine, TaskRecord
from nomadpy.agent.state import local_database
from nomadpy.agent.state.local_state import (
    AllocRecord,
    LocalState,
    MemoryState,
    NodeIdentity,
    SQLiteState,
    VolumeRecord,
)
from nomadpy.models.allocations.allocation import AllocDeploymentStatus
from tests.support.agent.agent_world import allocation

pytestmark = pytest.mark.real_time

WRITER = """
import asyncio, sys
from pathlib import Path
from tests.support.agent.agent_world import allocation
from nomadpy.agent.state.local_state import SQLiteState
from nomadpy.agent.runner.task_machine import TaskMachine

async def main():
    state = SQLiteState(Path(sys.argv[1]))
    number = 0
    while True:
        number += 1
        alloc = allocation(number=number)
        await state.put_alloc(alloc, since_ns=number)
        await asyncio.gather(*(
            state.put_task(alloc.id, name, TaskMachine.fresh(number)) for name in ("task", "other")
        ))
        if number % 3 == 0:
            await state.delete_alloc(alloc.id)
        print(number, flush=True)

asyncio.run(main())
"""


async def exercise(state: LocalState) -> None:
    assert await state.node() is None
    identity = NodeIdentity(id="n", secret="s")
    await state.put_node(identity)
    assert await state.node() == identity
    await state.put_meta({"a": "b", "c": None})
    assert await state.meta() == {"a": "b", "c": None}
    assert await state.access_control() is False
    await state.put_access_control(True)
    assert await state.access_control() is True
    assert await state.cluster_id() == ""
    await state.put_cluster_id("c")
    assert await state.cluster_id() == "c"
    volumes = [VolumeRecord(id=i, name=f"v{i}", parameters={"mode": "0755"}) for i in "ab"]
    for volume in reversed(volumes):
        await state.put_volume(volume)
    assert await state.volumes() == volumes
    await state.delete_volume("a")
    await state.delete_volume("none")
    assert await state.volumes() == volumes[1:]
    alloc = allocation(number=2)
    record = TaskRecord(
        state=TaskMachine.fresh(5).state,
        handle=TaskHandle(driver="d", task_id="t", state={"pid": 7}),
    )
    await state.put_alloc(alloc, since_ns=11)
    await state.put_task(alloc.id, "task", record)
    health = AllocDeploymentStatus(healthy=True)
    await state.put_health(alloc.id, health)
    await state.put_alloc(alloc, since_ns=99)
    await state.put_task("gone", "task", record)
    other = allocation(number=1)
    await state.put_alloc(other, since_ns=12)
    for alloc_id, name, hook in (
        (alloc.id, "task", "a"),
        (alloc.id, "task", "b"),
        (alloc.id, "", "a"),
        (other.id, "", "b"),
    ):
        await state.put_hook(alloc_id, name, hook, b"old")
        await state.put_hook(alloc_id, name, hook, hook.encode())
    await state.put_hook(alloc.id, "task", "a", b"")
    await state.put_hook("gone", "task", "a", b"")
    with pytest.raises(OSError, match="allocation gone is not stored"):
        await state.put_hook("gone", "task", "a", b"x")
    records = await state.allocs()
    assert [r.alloc.id for r in records] == sorted(r.alloc.id for r in records)
    hooks = {"task": {"b": b"b"}, "": {"a": b"a"}}
    assert records[1] == AllocRecord(
        alloc=alloc, tasks={"task": record}, hooks=hooks, health=health, since_ns=11
    )
    await state.delete_alloc(alloc.id)
    assert [(r.alloc.id, r.hooks) for r in await state.allocs()] == [(other.id, {"": {"b": b"b"}})]
    # A re-created allocation inherits nothing.
    await state.put_alloc(alloc, since_ns=13)
    assert (await state.allocs())[1] == AllocRecord(alloc=alloc, since_ns=13)
    await state.delete_alloc(alloc.id)


async def test_both_stores_satisfy_the_same_contract(tmp_path: Path) -> None:
    await exercise(MemoryState())
    state = SQLiteState(tmp_path / "client" / "state.db")
    await exercise(state)
    await state.close()
    restarted = SQLiteState(tmp_path / "client" / "state.db")
    assert len(await restarted.allocs()) == 1
    assert (await restarted.node()) is not None
    await restarted.close()
    assert (tmp_path / "client" / "state.db").stat().st_mode & 0o077 == 0


async def test_acknowledged_writes_survive_sigkill(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    for round_ in range(3):
        writer = subprocess.Popen(
            [sys.executable, "-c", WRITER, str(path)],
            stdout=subprocess.PIPE,
            text=True,
        )
        assert writer.stdout is not None
        acknowledged = 0
        for line in writer.stdout:
            acknowledged = int(line)
            if acknowledged >= 15 + 7 * round_:
                break
        writer.send_signal(signal.SIGKILL)
        # Writes still listed in the pipe were also acknowledged.
        acknowledged = max(
            [acknowledged, *(int(line) for line in writer.stdout if line.endswith("\n"))]
        )
        writer.wait()
        state = SQLiteState(path)
        records = {record.since_ns: record for record in await state.allocs()}
        await state.close()
        for number in range(1, acknowledged + 1):
            if number % 3 == 0:
                assert number not in records
            else:
                assert set(records[number].tasks) == {"task", "other"}
        path.unlink()
        for suffix in ("-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)


@pytest.mark.parametrize("damage", [b"", b"not a database at all" * 100, None])
async def test_a_damaged_file_is_moved_aside_and_the_agent_starts_empty(
    tmp_path: Path, damage: bytes | None
) -> None:
    path = tmp_path / "state.db"
    state = SQLiteState(path)
    await state.put_node(NodeIdentity(id="n", secret="s"))
    for number in range(1, 30):
        await state.put_alloc(allocation(number=number), since_ns=number)
    await state.close()
    if damage is None:
        raw = bytearray(path.read_bytes())
        raw[100:3000] = os.urandom(2900)
        damage = bytes(raw)
    path.write_bytes(damage)
    restarted = SQLiteState(path)
    assert await restarted.node() is None
    await restarted.put_node(NodeIdentity(id="m", secret="s"))
    await restarted.close()
    if damage:
        assert path.with_name("state.db.damaged").read_bytes() == damage


def test_a_damaged_files_write_ahead_log_is_not_left_for_its_replacement(tmp_path: Path) -> None:
    for name in ("state.db", "state.db-wal", "state.db-shm"):
        (tmp_path / name).write_text(name)
    local_database._quarantine(tmp_path / "state.db", local_database.DamagedError("checksum"))
    assert contents(tmp_path) == {"state.db.damaged": b"state.db"}


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of half a megabyte."""
    directory = tmp_path / "small"
    directory.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=512k", "tmpfs", str(directory)]
    if (done := subprocess.run(command, capture_output=True)).returncode:
        pytest.fail(f"needs a small file system: {done.stderr!r}")
    yield directory
    subprocess.run(["umount", "-l", str(directory)], check=True)


def contents(directory: Path) -> dict[str, bytes]:
    return {p.name: p.read_bytes() for p in directory.iterdir() if p.name != "filler"}


def fill(directory: Path) -> Path:
    filler = directory / "filler"
    with open(filler, "wb", buffering=0) as file, pytest.raises(OSError, match="No space"):
        while True:
            file.write(bytes(4096))
    return filler


@pytest.mark.needs_root
@pytest.mark.parametrize("crashed", [False, True])
async def test_a_full_disk_fails_startup_and_preserves_the_node_identity(
    small_disk: Path, crashed: bool
) -> None:
    path = small_disk / "state.db"
    state = SQLiteState(path)
    await state.put_node(NodeIdentity(id="n", secret="s"))
    for number in range(1, 9):
        await state.put_alloc(allocation(number=number), since_ns=number)
    # After a crash, most of the data is in the write-ahead log.
    killed = contents(small_disk)
    await state.close()
    if crashed:
        for name in ("state.db", "state.db-wal"):
            (small_disk / name).write_bytes(killed[name])
    before = contents(small_disk)
    filler = fill(small_disk)
    for _ in range(2):
        with pytest.raises(OSError, match=r"state.db: no space left on its disk"):
            SQLiteState(path)
        assert contents(small_disk) == before
    filler.unlink()
    restarted = SQLiteState(path)
    assert await restarted.node() == NodeIdentity(id="n", secret="s")
    assert len(await restarted.allocs()) == 8
    await restarted.close()


@pytest.mark.needs_root
async def test_a_disk_that_is_full_in_the_middle_of_opening_changes_nothing(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = small_disk / "state.db"
    await populate(path)
    before = contents(small_disk)
    filler = fill(small_disk)
    with monkeypatch.context() as patch:
        # The disk fills after the free-space check.
        patch.setattr("nomadpy.agent.state.local_database._MIN_FREE_BYTES", 0)
        with pytest.raises(OSError, match="cannot be opened: disk I/O error"):
            SQLiteState(path)
    assert contents(small_disk) == before
    filler.unlink()
    assert len(await reopened(path)) == 2


@pytest.mark.needs_root
async def test_a_first_start_on_a_full_disk_leaves_nothing(small_disk: Path) -> None:
    fill(small_disk)
    with pytest.raises(OSError, match="no space left"):
        SQLiteState(small_disk / "state.db")
    assert contents(small_disk) == {}


async def test_an_unopenable_or_newer_database_is_left_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    path.mkdir()
    with pytest.raises(OSError, match="unable to open database file"):
        SQLiteState(path)
    assert path.is_dir()
    newer = tmp_path / "newer.db"
    await populate(newer)
    with sqlite3.connect(newer) as database:
        database.execute("PRAGMA user_version = 3")
    database.close()
    before = newer.read_bytes()
    with pytest.raises(OSError, match="written by a newer version of nomadpy"):
        SQLiteState(newer)
    assert newer.read_bytes() == before


async def test_an_undecodable_row_does_not_hide_the_others(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    state = SQLiteState(path)
    await state.put_alloc(allocation(number=1), since_ns=1)
    await state.put_alloc(allocation(number=2), since_ns=2)
    await state.close()
    with sqlite3.connect(path) as database:
        database.execute("UPDATE allocs SET alloc = x'c1' WHERE since_ns = 1")
    database.close()
    restarted = SQLiteState(path)
    assert [record.since_ns for record in await restarted.allocs()] == [2]
    await restarted.close()


async def populate(path: Path) -> None:
    state = SQLiteState(path)
    await exercise(state)
    await state.put_alloc(allocation(number=3), since_ns=13)
    await state.put_task(
        allocation(number=3).id, "task", TaskRecord(state=TaskMachine.fresh(5).state)
    )
    await state.put_health(allocation(number=3).id, AllocDeploymentStatus(healthy=True))
    await state.close()


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("UPDATE allocs SET alloc = flipped(alloc)", "checksum mismatch for alloc"),
        ("UPDATE allocs SET since_ns = since_ns + 1", "checksum mismatch for alloc"),
        ("UPDATE allocs SET health = flipped(health)", "checksum mismatch for health"),
        ("UPDATE tasks SET record = flipped(record)", "checksum mismatch for task"),
        ("UPDATE tasks SET task = 'tusk' WHERE task = 'task'", "checksum mismatch for task"),
        (
            "UPDATE facts SET value = flipped(value) WHERE name = 'meta'",
            "checksum mismatch for fact meta",
        ),
    ],
)
async def test_a_flipped_bit_is_detected_and_reported(
    tmp_path: Path, statement: str, message: str, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "state.db"
    await populate(path)
    intact = {r.alloc.id: r for r in await reopened(path)}
    for bit in range(0, 160, 7):

        def flipped(value: bytes | None, bit: int = bit) -> bytes | None:
            if value is None:
                return None
            data = bytearray(value)
            data[bit // 8 % len(data)] ^= 1 << bit % 8
            return bytes(data)

        with sqlite3.connect(path, isolation_level=None) as database:
            before = list(database.iterdump())
            database.create_function("flipped", 1, flipped)
            database.execute(statement)
        database.close()
        caplog.clear()
        records = {r.alloc.id: r for r in await reopened(path)}
        assert message in " ".join(str(r.__dict__) for r in caplog.records)
        for alloc_id, record in records.items():
            # The surviving records are unchanged.
            assert record.alloc == intact[alloc_id].alloc
            assert record.since_ns == intact[alloc_id].since_ns
            assert all(intact[alloc_id].tasks[n] == t for n, t in record.tasks.items())
        path.unlink()
        for suffix in ("-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
        with sqlite3.connect(path, isolation_level=None) as database:
            database.executescript("\n".join(before))
            database.execute("PRAGMA user_version = 2")
        database.close()


async def reopened(path: Path) -> list[AllocRecord]:
    state = SQLiteState(path)
    try:
        await state.meta()
        return await state.allocs()
    finally:
        await state.close()


async def test_a_corrupt_identity_is_treated_like_a_corrupt_file(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    await populate(path)
    with sqlite3.connect(path) as database:
        database.execute("UPDATE facts SET value = x'00' || value WHERE name = 'node'")
    database.close()
    state = SQLiteState(path)
    assert await state.node() is None
    assert await state.allocs() == []
    await state.close()
    assert path.with_name("state.db.damaged").exists()


@pytest.mark.parametrize("seed", range(40))
async def test_corruption_never_returns_wrong_data(tmp_path: Path, seed: int) -> None:
    path = tmp_path / "state.db"
    await populate(path)
    intact = {r.alloc.id: r for r in await reopened(path)}
    rng = random.Random(seed)
    data = bytearray(path.read_bytes())
    position = rng.randrange(len(data))
    if seed % 3 == 0:
        data = data[:position]
    elif seed % 3 == 1:
        data[position] ^= 1 << rng.randrange(8)
    else:
        data[position : position + 512] = bytes(len(data[position : position + 512]))
    path.write_bytes(data)
    state = SQLiteState(path)
    identity = await state.node()
    assert identity in (None, NodeIdentity(id="n", secret="s"))
    for record in await state.allocs():
        assert record.alloc == intact[record.alloc.id].alloc
        assert all(intact[record.alloc.id].tasks[n] == t for n, t in record.tasks.items())
    await state.put_node(NodeIdentity(id="n2", secret="s"))
    await state.put_alloc(allocation(number=9), since_ns=1)
    await state.close()


async def test_a_database_without_checksums_is_migrated(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    await populate(path)
    intact = await reopened(path)
    with sqlite3.connect(path) as database:
        for table, column in (("facts", "value"), ("allocs", "alloc"), ("allocs", "health"), ("tasks", "record")):  # fmt: skip
            database.execute(f"UPDATE {table} SET {column} = CAST(substr({column}, 5) AS BLOB)")
        database.execute("PRAGMA user_version = 1")
    database.close()
    assert await reopened(path) == intact
    state = SQLiteState(path)
    assert await state.node() == NodeIdentity(id="n", secret="s")
    await state.close()


def test_a_secret_does_not_show_in_the_repr_of_an_identity() -> None:
    assert "topsecret" not in repr(NodeIdentity(id="n", secret="topsecret"))
