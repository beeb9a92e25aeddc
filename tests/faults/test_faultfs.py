"""The faulty disk: durability against a model (with and without FUSE), errors, delays, fake fsyncs, a full disk and cleanup."""

import contextlib
import errno
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from jepsen_style import undo
from jepsen_style.fixtures.faulty_disks import Disks, Mount
from jepsen_style.launch import KIT
from jepsen_style.undo import UndoList

from nomadpy.faults.disk.rules import Rule, Rules, Space
from nomadpy.faults.disk.unsynced import SECTOR, Unsynced
from nomadpy.runtime.entropy import SeededEntropy

MISSING = Disks.missing()
needs_fuse = pytest.mark.failif(bool(MISSING), reason=MISSING)


# -- disk model: each node has a current and a durable state ---------------------------------------


class File:
    def __init__(self) -> None:
        self.data = b""
        self.durable = b""


class Directory:
    def __init__(self) -> None:
        self.names: dict[str, File | Directory] = {}
        self.durable: dict[str, File | Directory] = {}
        self.linked: set[Directory] = set()


def make_durable(directory: Directory) -> None:
    group = {directory}
    while True:
        more = set().union(*(d.linked for d in group)) - group
        if not more:
            break
        group |= more
    for member in group:
        member.durable = dict(member.names)
        member.linked = set()


def link_directories(*directories: Directory) -> None:
    for directory in directories:
        directory.linked |= set(directories)


def tree_of(directory: Directory, *, durable: bool) -> dict[str, object]:
    tree: dict[str, object] = {}
    for name, node in (directory.durable if durable else directory.names).items():
        if isinstance(node, Directory):
            tree[name] = tree_of(node, durable=durable)
        else:
            tree[name] = node.durable if durable else node.data
    return tree


def tree_on_disk(directory: Path) -> dict[str, object]:
    tree: dict[str, object] = {}
    for entry in os.scandir(directory):
        if entry.is_dir(follow_symlinks=False):
            tree[entry.name] = tree_on_disk(Path(entry.path))
        else:
            tree[entry.name] = Path(entry.path).read_bytes()
    return tree


OPERATIONS = (
    "create write write append truncate fsync fsync fsyncdir unlink rename rename mkdir rmdir link rewrite"
).split()


class World:
    """Applies random operations to both a directory and the model."""

    def __init__(self, directory: Path, seed: int, disk: Unsynced | None = None) -> None:
        self.folder = directory
        self.root = Directory()
        self.rng = random.Random(seed)
        self.disk = disk

    def everything(self) -> list[tuple[str, str, Directory, File | Directory]]:
        rows = []
        waiting = [("", self.root)]
        while waiting:
            path, directory = waiting.pop()
            for name, node in directory.names.items():
                rows.append((f"{path}/{name}", name, directory, node))
                if isinstance(node, Directory):
                    waiting.append((f"{path}/{name}", node))
        return rows

    def directories(self) -> list[tuple[str, Directory]]:
        rows = self.everything()
        return [("", self.root), *((p, n) for p, _, _, n in rows if isinstance(n, Directory))]

    def step(self) -> None:
        rng = self.rng
        rows = self.everything()
        files = [row for row in rows if isinstance(row[3], File)]
        operation = rng.choice(OPERATIONS)
        where, directory = rng.choice(self.directories())
        name = rng.choice("abcdef")
        target = f"{where}/{name}"
        if operation == "create" and name not in directory.names:
            directory.names[name] = File()
            self.create(target)
        elif operation == "mkdir" and name not in directory.names and len(rows) < 30:
            directory.names[name] = Directory()
            self.mkdir(target)
        elif operation == "fsyncdir":
            make_durable(directory)
            self.fsyncdir(where)
        elif operation == "rmdir":
            empty = [r for r in rows if isinstance(r[3], Directory) and not r[3].names]
            if empty:
                path, name, parent, node = rng.choice(empty)
                del parent.names[name]
                link_directories(parent, node)
                self.rmdir(path)
        elif operation == "rename" and rows:
            self.rename_one(rows, where, directory, name)
        elif files:
            self.change(operation, rng.choice(files), directory, name, target)

    def rename_one(self, rows, where: str, directory: Directory, name: str) -> None:
        path, old_name, parent, node = self.rng.choice(rows)
        existing = directory.names.get(name)
        target = f"{where}/{name}"
        if target == path or target.startswith(f"{path}/") or existing is node:
            return
        involved = [parent, directory]
        if existing is not None:
            if isinstance(existing, Directory) != isinstance(node, Directory):
                return
            if isinstance(existing, Directory):
                if existing.names:
                    return
                involved.append(existing)
        directory.names[name] = node
        del parent.names[old_name]
        link_directories(*involved)
        self.rename(path, target)

    def change(self, what: str, row, directory: Directory, name: str, target: str) -> None:
        path, own_name, parent, file = row
        rng = self.rng
        if what in ("write", "append", "rewrite"):
            data = rng.randbytes(rng.choice([1, 10, 511, 512, 513, 1500]))
            offset = len(file.data)
            if what == "write":
                offset = rng.randrange(len(file.data) + 700)
            if what == "rewrite":
                file.data = data
                self.rewrite(path, data)
                return
            grown = file.data.ljust(offset, b"\0")
            file.data = grown[:offset] + data + grown[offset + len(data) :]
            self.write(path, offset, data)
        elif what == "truncate":
            size = rng.randrange(len(file.data) + 600)
            file.data = file.data[:size].ljust(size, b"\0")
            self.truncate(path, size)
        elif what == "fsync":
            file.durable = file.data
            self.fsync(path)
        elif what == "unlink":
            del parent.names[own_name]
            self.unlink(path)
        elif what == "link" and name not in directory.names:
            directory.names[name] = file
            self.link(target, path)

    # -- through a mount

    def at(self, path: str) -> str:
        return f"{self.folder}{path}"

    def create(self, path: str) -> None:
        os.close(os.open(self.at(path), os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))

    def mkdir(self, path: str) -> None:
        os.mkdir(self.at(path))

    def rmdir(self, path: str) -> None:
        os.rmdir(self.at(path))

    def unlink(self, path: str) -> None:
        os.unlink(self.at(path))

    def rename(self, old: str, new: str) -> None:
        os.rename(self.at(old), self.at(new))

    def link(self, path: str, existing: str) -> None:
        os.link(self.at(existing), self.at(path))

    def write(self, path: str, offset: int, data: bytes) -> None:
        append = offset == os.stat(self.at(path)).st_size and self.rng.random() < 0.5
        handle = os.open(self.at(path), os.O_WRONLY | (os.O_APPEND if append else 0))
        try:
            done = os.write(handle, data) if append else os.pwrite(handle, data, offset)
            assert done == len(data)
        finally:
            os.close(handle)

    def rewrite(self, path: str, data: bytes) -> None:
        handle = os.open(self.at(path), os.O_WRONLY | os.O_TRUNC)
        try:
            os.write(handle, data)
        finally:
            os.close(handle)

    def truncate(self, path: str, size: int) -> None:
        os.truncate(self.at(path), size)

    def fsync(self, path: str) -> None:
        handle = os.open(self.at(path), os.O_WRONLY)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)

    def fsyncdir(self, path: str) -> None:
        handle = os.open(self.at(path) or "/", os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)


class DirectWorld(World):
    """Bypasses FUSE and calls Unsynced as faultfs does."""

    disk: Unsynced

    def create(self, path: str) -> None:
        os.close(self.disk.create(path, os.O_EXCL | os.O_RDWR, 0o600))

    def mkdir(self, path: str) -> None:
        self.disk.mkdir(path, 0o700)

    def rmdir(self, path: str) -> None:
        self.disk.rmdir(path)

    def unlink(self, path: str) -> None:
        self.disk.unlink(path)

    def rename(self, old: str, new: str) -> None:
        self.disk.rename(old, new)

    def link(self, path: str, existing: str) -> None:
        self.disk.link(path, existing)

    def opened(self, path: str, work) -> None:
        handle = os.open(self.at(path), os.O_RDWR)
        try:
            work(handle)
        finally:
            os.close(handle)

    def write(self, path: str, offset: int, data: bytes) -> None:
        def work(handle: int) -> None:
            self.disk.before_write(handle, offset, len(data))
            os.pwrite(handle, data, offset)

        self.opened(path, work)

    def rewrite(self, path: str, data: bytes) -> None:
        self.truncate(path, 0)
        self.write(path, 0, data)

    def truncate(self, path: str, size: int) -> None:
        def work(handle: int) -> None:
            self.disk.before_truncate(handle, size)
            os.ftruncate(handle, size)

        self.opened(path, work)

    def fsync(self, path: str) -> None:
        self.opened(path, self.disk.file_synced)

    def fsyncdir(self, path: str) -> None:
        self.disk.directory_synced(path)


def fresh(directory: Path) -> Unsynced:
    for name in ("tree", "spare"):
        (directory / name).mkdir()
    return Unsynced(directory / "tree", directory / "spare")


@pytest.mark.parametrize("seed", range(40))
def test_power_cut_leaves_exactly_the_durable_data(tmp_path: Path, seed: int) -> None:
    disk = fresh(tmp_path)
    world = DirectWorld(disk.tree, seed, disk)
    for number in range(250):
        world.step()
        if number % 50 == 0:
            assert tree_on_disk(disk.tree) == tree_of(world.root, durable=False)
    assert tree_on_disk(disk.tree) == tree_of(world.root, durable=False)
    disk.cut(SeededEntropy(seed))
    assert tree_on_disk(disk.tree) == tree_of(world.root, durable=True)
    assert (disk.files, disk.names) == (0, 0)
    assert list((tmp_path / "spare").iterdir()) == []


@pytest.mark.parametrize("seed", range(30))
def test_torn_power_cut_keeps_durable_data_and_mixes_other_sectors(
    tmp_path: Path, seed: int
) -> None:
    rng = random.Random(seed)
    disk = fresh(tmp_path)
    handle = disk.create("/file", os.O_RDWR, 0o600)
    disk.directory_synced("")
    durable = rng.randbytes(rng.randrange(6000))
    disk.before_write(handle, 0, len(durable))
    os.pwrite(handle, durable, 0)
    disk.file_synced(handle)
    now = bytearray(durable)
    for _ in range(rng.randrange(1, 6)):
        offset = rng.randrange(len(now) + 1)
        data = rng.randbytes(rng.randrange(1, 1500))
        disk.before_write(handle, offset, len(data))
        os.pwrite(handle, data, offset)
        now[offset : offset + len(data)] = data
    os.close(handle)
    disk.cut(SeededEntropy(seed), torn=0.5)
    content = (disk.tree / "file").read_bytes()
    assert len(durable) <= len(content) <= len(now)
    old = durable.ljust(len(now), b"\0")
    for start in range(0, len(content), SECTOR):
        piece = content[start : start + SECTOR]
        assert piece in (old[start : start + len(piece)], bytes(now[start : start + len(piece)]))


@pytest.mark.parametrize("seed", range(20))
def test_torn_power_cut_keeps_a_prefix_of_directory_changes(tmp_path: Path, seed: int) -> None:
    disk = fresh(tmp_path)
    for number in range(20):
        os.close(disk.create(f"/{number:02}", os.O_RDWR, 0o600))
    disk.cut(SeededEntropy(seed), torn=0.5)
    kept = sorted(os.listdir(disk.tree))
    assert kept == [f"{n:02}" for n in range(len(kept))]


def test_file_survives_until_its_replacement_is_durable(tmp_path: Path) -> None:
    disk = fresh(tmp_path)
    for name, data in (("/config", b"old"), ("/config.new", b"new")):
        handle = disk.create(name, os.O_RDWR, 0o600)
        disk.before_write(handle, 0, len(data))
        os.write(handle, data)
        disk.file_synced(handle)
        os.close(handle)
    disk.directory_synced("")
    disk.rename("/config.new", "/config")
    disk.cut(SeededEntropy(1))
    assert tree_on_disk(disk.tree) == {"config": b"old", "config.new": b"new"}
    disk.rename("/config.new", "/config")
    disk.directory_synced("")
    disk.cut(SeededEntropy(1))
    assert tree_on_disk(disk.tree) == {"config": b"new"}


def test_rules_match_by_operation_path_and_probability() -> None:
    rules = Rules(SeededEntropy(1))
    rules.add(Rule(operations=["write"], pattern="log$", error="EIO"))
    rules.add(Rule(operations=["fsync"], probability=0.5, error="ENOSPC"))
    rules.add(Rule(operations=["*"], pattern="liar", lie=True))
    with pytest.raises(OSError) as raised:
        rules.meet("write", "/a.log")
    assert raised.value.errno == errno.EIO
    assert rules.meet("write", "/a.txt") is False
    assert rules.meet("fsyncdir", "/liar") is True
    failed = 0
    for _ in range(400):
        try:
            rules.meet("fsync", "/a")
        except OSError as error:
            failed += error.errno == errno.ENOSPC
    assert 120 < failed < 280
    rules.clear()
    assert rules.meet("write", "/a.log") is False


@pytest.mark.parametrize("rule", [{"operations": ["wash"]}, {"operations": [], "error": "EPERM"}])
def test_invalid_rule_is_rejected(rule) -> None:
    with pytest.raises(ValueError, match="unknown operation or error"):
        Rules(SeededEntropy(1)).add(Rule(**rule))


def test_an_operation_that_waits_continues_when_the_rules_are_cleared() -> None:
    rules = Rules(SeededEntropy(1))
    rules.add(Rule(operations=["fsync"], delay_s=600))
    done = threading.Event()

    def work() -> None:
        rules.meet("fsync", "/a")
        done.set()

    thread = threading.Thread(target=work)
    thread.start()
    while not rules.counts.get("faults"):
        time.sleep(0.001)
    assert not done.is_set()
    rules.clear()
    assert done.wait(30)
    thread.join()


def test_full_disk_accepts_a_partial_write_and_then_fails() -> None:
    space = Space()
    assert space.take(1 << 40) == 1 << 40
    space.free = 100
    assert space.take(60) == 60
    assert space.take(60) == 40
    with pytest.raises(OSError) as raised:
        space.take(1)
    assert raised.value.errno == errno.ENOSPC
    assert space.take(0) == 0
    space.give(10)
    assert space.take(20) == 10


# -- through FUSE -------------------------------------------------------------------------------------------------


def test_a_cut_drops_an_unsynced_directory_with_the_older_changes_inside_it(tmp_path: Path) -> None:
    disk = fresh(tmp_path)
    for directory in ("/source", "/source/moved", "/target"):
        disk.mkdir(directory, 0o700)
    disk.all_synced()
    os.close(disk.create("/source/moved/file", os.O_RDWR, 0o600))
    disk.mkdir("/target/new", 0o700)
    disk.rename("/source/moved", "/target/new/moved")
    disk.directory_synced("/source")
    disk.cut(SeededEntropy("cut"))
    assert tree_on_disk(disk.tree) == {"source": {}, "target": {}}


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Mount]:
    notes = UndoList(tmp_path / "undo")
    mount = Mount(tmp_path / "disk", notes)
    try:
        mount.mount()
        yield mount
    finally:
        mount.unmount()
        notes.undo_all()


@pytest.mark.needs_root
@needs_fuse
@pytest.mark.parametrize("seed", range(6))
def test_a_mounted_disk_behaves_like_the_model_and_a_cut_leaves_what_is_durable(
    mount: Mount, seed: int
) -> None:
    world = World(mount.mounted_at, seed)
    for round_ in range(3):
        for _ in range(200):
            world.step()
        assert tree_on_disk(mount.mounted_at) == tree_of(world.root, durable=False)
        mount.cut(0.0)
        assert tree_on_disk(mount.mounted_at) == tree_of(world.root, durable=True), round_
        # From here on all of it is durable.
        world = World(mount.mounted_at, seed + 1000 * (round_ + 1))
        _adopt(world.root, mount.mounted_at)


def _adopt(directory: Directory, dir_path: Path) -> None:
    seen: dict[int, File] = {}
    waiting = [(directory, dir_path)]
    while waiting:
        node, path = waiting.pop()
        for entry in os.scandir(path):
            if entry.is_dir():
                child = Directory()
                node.names[entry.name] = child
                waiting.append((child, Path(entry.path)))
            else:
                file = seen.setdefault(_backing(Path(entry.path)), File())
                file.data = file.durable = Path(entry.path).read_bytes()
                node.names[entry.name] = file
        node.durable = dict(node.names)


def _backing(path: Path) -> int:
    """The inode behind a mounted file, which two names may share."""
    mounted = str(path)
    return os.stat(mounted.replace("/mount/", "/backing/tree/")).st_ino


def sync_directory(directory: Path) -> None:
    handle = os.open(directory, os.O_RDONLY)
    os.fsync(handle)
    os.close(handle)


@pytest.mark.needs_root
@needs_fuse
def test_an_open_file_outlives_its_name_and_leaves_no_entry_behind(mount: Mount) -> None:
    directory = mount.mounted_at / "logs"
    directory.mkdir()
    with (directory / "old").open("w+b", buffering=0) as opened:
        (directory / "old").unlink()
        opened.write(b"still here")
        os.fchmod(opened.fileno(), 0o640)
        status = os.fstat(opened.fileno())
        assert (status.st_size, status.st_mode & 0o777) == (10, 0o640)
        assert os.pread(opened.fileno(), 100, 0) == b"still here"
        assert os.listdir(directory) == []
        sync_directory(directory)
        sync_directory(mount.mounted_at)
        mount.ask("cut")
        assert tree_on_disk(mount.backing / "tree") == {"logs": {}}


@pytest.mark.needs_root
@needs_fuse
def test_a_directory_is_empty_while_its_unlinked_file_is_still_open(mount: Mount) -> None:
    directory = mount.mounted_at / "logs"
    directory.mkdir()
    handle = os.open(directory / "old", os.O_CREAT | os.O_WRONLY)
    try:
        (directory / "old").unlink()
        directory.rmdir()
    finally:
        os.close(handle)
    assert os.listdir(mount.mounted_at) == []


@pytest.mark.needs_root
@needs_fuse
def test_replacing_an_open_file_is_one_change_that_never_loses_the_name(mount: Mount) -> None:
    state, update = mount.mounted_at / "state", mount.mounted_at / "update"
    state.write_bytes(b"old")
    update.write_bytes(b"new")
    sync_directory(mount.mounted_at)
    mount.ask("fault", operations=["rename"], pattern="state", error="EIO")
    with state.open("rb", buffering=0) as opened:
        with contextlib.suppress(OSError):
            update.rename(state)
        assert state.exists()
        assert opened.read() == b"old"
        assert mount.ask("state")["names"] <= 1
    mount.cut(0.0)
    assert sorted(os.listdir(mount.mounted_at)) == ["state", "update"]


@pytest.mark.needs_root
@needs_fuse
def test_injected_errors_reach_the_process_until_cleared(mount: Mount) -> None:
    log, other = mount.mounted_at / "a.log", mount.mounted_at / "b"
    log.write_bytes(b"one")
    mount.ask("fault", operations=["write", "fsync"], pattern=r"\.log$", error="EIO")
    other.write_bytes(b"two")
    with pytest.raises(OSError) as raised, log.open("ab", buffering=0) as file:
        file.write(b"more")
    assert raised.value.errno == errno.EIO
    with pytest.raises(OSError) as raised, log.open("ab", buffering=0) as file:
        os.fsync(file)
    assert raised.value.errno == errno.EIO
    mount.ask("clear")
    mount.ask("fault", operations=["create", "rename"], error="EROFS")
    with pytest.raises(OSError) as raised:
        (mount.mounted_at / "c").write_bytes(b"")
    assert raised.value.errno == errno.EROFS
    mount.ask("clear")
    log.write_bytes(b"again")
    assert log.read_bytes() == b"again"
    with pytest.raises(RuntimeError, match="unknown operation"):
        mount.ask("fault", operations=["wash"])


@pytest.mark.needs_root
@needs_fuse
def test_a_full_disk_stays_full_until_space_is_freed(mount: Mount) -> None:
    file = mount.mounted_at / "a"
    file.write_bytes(b"x" * 1000)
    mount.ask("space", free=500)
    with file.open("ab", buffering=0) as opened:
        assert opened.write(b"y" * 800) == 500
        with pytest.raises(OSError) as raised:
            opened.write(b"y")
        assert raised.value.errno == errno.ENOSPC
    with pytest.raises(OSError) as raised:
        (mount.mounted_at / "b").write_bytes(b"")
    assert raised.value.errno == errno.ENOSPC
    assert os.statvfs(mount.mounted_at).f_bavail == 0
    file.unlink()
    (mount.mounted_at / "b").write_bytes(b"z" * 1500)
    mount.ask("clear")
    (mount.mounted_at / "c").write_bytes(b"z" * 100_000)


@pytest.mark.needs_root
@needs_fuse
def test_lying_disk_acknowledges_fsync_and_loses_the_data(mount: Mount) -> None:
    honest, lied = mount.mounted_at / "honest", mount.mounted_at / "lied"

    def write(file: Path, data: bytes) -> None:
        with file.open("ab", buffering=0) as opened:
            opened.write(data)
            os.fsync(opened)
        sync_directory(file.parent)

    write(honest, b"true")
    mount.ask("fault", operations=["fsync", "fsyncdir"], lie=True)
    write(honest, b" and false")
    write(lied, b"false")
    assert honest.read_bytes() == b"true and false"
    mount.cut(0.0)
    assert tree_on_disk(mount.mounted_at) == {"honest": b"true"}


@pytest.mark.needs_root
@needs_fuse
def test_disk_flushes_pending_data_when_it_stops_lying(mount: Mount) -> None:
    mount.ask("fault", operations=["fsync", "fsyncdir"], lie=True)
    (mount.mounted_at / "gone").write_bytes(b"x")
    (mount.mounted_at / "gone").unlink()
    (mount.mounted_at / "a").write_bytes(b"x")
    mount.ask("clear")
    (mount.mounted_at / "b").write_bytes(b"x")
    mount.cut(0.0)
    assert tree_on_disk(mount.mounted_at) == {"a": b"x"}


@pytest.mark.needs_root
@needs_fuse
def test_a_slow_disk_is_slow_and_others_do_not_wait_for_it(mount: Mount) -> None:
    slow, quick = mount.mounted_at / "slow", mount.mounted_at / "quick"
    for file in (slow, quick):
        file.write_bytes(b"x")
    mount.ask("fault", operations=["fsync"], pattern="slow", delay_s=0.4)

    def sync(file: Path) -> float:
        with file.open("ab", buffering=0) as opened:
            started = time.monotonic()
            os.fsync(opened)
            return time.monotonic() - started

    assert sync(slow) >= 0.4
    thread = threading.Thread(target=sync, args=(slow,))
    thread.start()
    assert sync(quick) < 0.4
    thread.join()


@pytest.mark.needs_root
@needs_fuse
def test_a_process_that_outlives_the_power_can_do_nothing(mount: Mount) -> None:
    file = mount.mounted_at / "a"
    file.write_bytes(b"x")
    mount.ask("cut")
    for work in (lambda: file.write_bytes(b"y"), lambda: file.read_bytes(), file.stat):
        with pytest.raises(OSError) as raised:
            work()
        assert raised.value.errno == errno.EIO


@pytest.mark.needs_root
@needs_fuse
def test_sqlite_keeps_every_commit_over_power_cuts(mount: Mount) -> None:
    # SQLite is known to be crash-safe, so this validates the disk itself.
    commits = 0
    for torn in (0.0, 0.3, 0.7, 0.0, 0.5):
        program = (
            "import sqlite3, sys, os\n"
            "d = sqlite3.connect('t.db', isolation_level=None)\n"
            "d.execute('PRAGMA journal_mode=DELETE'); d.execute('PRAGMA synchronous=EXTRA')\n"
            "d.execute('CREATE TABLE IF NOT EXISTS t (n INTEGER)')\n"
            "for n in range(int(sys.argv[1]), int(sys.argv[1]) + 30):\n"
            "    d.execute('INSERT INTO t VALUES (?)', (n,))\n"
            "d.execute('BEGIN'); d.execute('INSERT INTO t VALUES (-1)'); os._exit(9)\n"
        )
        done = subprocess.run(
            [sys.executable, "-c", program, str(commits)],
            cwd=mount.mounted_at, capture_output=True, text=True,
        )  # fmt: skip
        assert done.returncode == 9, done.stderr
        commits += 30
        mount.cut(torn)
        query_script = "import sqlite3; print([r[0] for r in sqlite3.connect('t.db').execute('SELECT n FROM t ORDER BY n')])"
        seen = subprocess.run(
            [sys.executable, "-c", query_script],
            cwd=mount.mounted_at,
            capture_output=True,
            text=True,
        )
        assert seen.stdout.strip() == str(list(range(commits))), seen.stderr


@pytest.mark.needs_root
@needs_fuse
def test_heal_removes_the_mounts_of_a_killed_kit(tmp_path: Path) -> None:
    disk = tmp_path / "nomadpy-jepsen-disk"
    program = (
        "import os, signal, sys\n"
        f"sys.path.insert(0, {str(KIT)!r})\n"
        "from pathlib import Path\n"
        "from jepsen_style.fixtures.faulty_disks import Mount\n"
        "from jepsen_style.undo import UndoList\n"
        f"notes = UndoList(Path({str(tmp_path / 'undo')!r}))\n"
        f"notes.note('folder', {str(disk)!r})\n"
        f"mount = Mount(Path({str(disk)!r}), notes)\n"
        "mount.mount()\n"
        "(mount.mounted_at / 'a').write_bytes(b'x')\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.returncode == -9, done.stderr
    at = disk / "mount"
    assert (at / "a").read_bytes() == b"x"
    healed = undo.heal(tmp_path / "undo")
    assert [h.kind for h in healed] == ["folder", "mount"]
    assert not at.exists()
    assert str(at) not in Path("/proc/self/mounts").read_text(encoding="utf-8")
