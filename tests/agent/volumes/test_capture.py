"""Captures of directories that change at the worst moments. The test plays the writer, so a pause needs no freezer."""

import contextlib
import mmap
import os
import random
import shutil
import stat
import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

from nomadpy.agent.volumes.capture import files, snapshot, tree
from nomadpy.agent.volumes.capture.build import build_tree
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.snapshot import Snapshot, capture
from nomadpy.agent.volumes.capture.tree import Tree
from nomadpy.runtime import libc
from tests.support.agent.replica_nodes import describe, disk

pytestmark = pytest.mark.real_time


@pytest.fixture
def root(tmp_path, monkeypatch, request):
    for module in (tree, snapshot):
        monkeypatch.setattr(module, "SETTLE_NS", 50_000_000)
    with disk(tmp_path / "disk", getattr(request, "param", "ext4")) as path:
        (path / "volume").mkdir()
        yield path / "volume"


def never():
    pytest.fail("an idle volume was paused")


class Copier:
    """Takes incremental copies, as a replica does."""

    def __init__(self, root):
        self.root, self.objects = root, {}

    def copy(self, pause=never):
        staging, result = self.root.with_name("staging"), self.root.with_name("copy")
        for path in (staging, result):
            shutil.rmtree(path, ignore_errors=True)
        part = Snapshot(Tree(self.root), staging, self.objects)
        with contextlib.closing(part.tree.resolver):
            part.tree.scan()
            capture([part], pause)
        for entry in part.entries():
            if entry.version and entry.version not in self.objects:
                self.objects[entry.version] = part.staged_path(entry).read_bytes()
        result.mkdir()
        build_tree(result, part.entries(), self.place)
        return result

    def place(self, entry, path):
        with open(path, "xb") as file:
            file.write(self.objects.get(entry.version, b""))


@pytest.mark.parametrize("root", ["ext4", "tmpfs"], indirect=True)
@pytest.mark.parametrize("tracking", [tree._TRACK_MAPPINGS, ()])
def test_a_write_to_an_already_dirty_mapped_page_is_captured(root, monkeypatch, tracking):
    monkeypatch.setattr(tree, "_TRACK_MAPPINGS", tracking)
    (root / "file").write_bytes(b"0")
    copier = Copier(root)
    with (root / "file").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        for value in (b"1", b"2", b"1"):
            memory[:] = value
            assert (copier.copy() / "file").read_bytes() == value


def test_a_file_with_a_recent_timestamp_is_compared_again_and_never_reused(root, monkeypatch):
    monkeypatch.setattr(tree, "SETTLE_NS", 10**12)
    (root / "file").write_text("new")

    def pause():
        # As if it had been copied before a second write in the same clock tick.
        (staged,) = root.with_name("staging").iterdir()
        staged.write_text("old")
        return contextlib.nullcontext(lambda: None)

    copier = Copier(root)
    assert (copier.copy(pause) / "file").read_text() == "new"
    assert Tree(root).scan().entries[b"file"].version not in copier.objects


@pytest.mark.parametrize("size_mb", [0, 9, 20, 31])
def test_a_mapped_file_is_captured_whatever_happens_just_before_the_pause(
    root, monkeypatch, size_mb
):
    monkeypatch.setattr(tree, "SETTLE_NS", 10**12)
    rng, path = random.Random(size_mb), root / "file"
    path.write_bytes(rng.randbytes((20 << 20) + 5))

    def pause():
        assert str(path) in Path("/proc/self/maps").read_text()
        with files.opened(path, os.O_RDWR) as fd, mmap.mmap(fd, 0) as memory:
            memory[77] ^= 1
            libc.punch_hole(fd, 1 << 20, 1 << 20)
            with files.opened(path, os.O_RDWR | os.O_DIRECT) as direct, mmap.mmap(-1, 4096) as page:
                os.pwrite(direct, page, 3 << 20)
            os.ftruncate(fd, size := (size_mb << 20) + 5)
            for offset in (size - 1, *rng.choices(range(size), k=30)):
                os.pwrite(fd, b"x", offset)
        return contextlib.nullcontext(lambda: None)

    assert describe(Copier(root).copy(pause)) == describe(root)
    assert str(path) not in Path("/proc/self/maps").read_text()


def test_copies_under_random_changes_equal_the_paused_volume_and_stay_inside_it(root):
    (outside := root.with_name("outside")).mkdir()
    (outside / "a").write_text("secret")
    before, rng, lock, stop = (
        describe(outside),
        random.Random(1),
        threading.Lock(),
        threading.Event(),
    )

    def write(path):
        if not path.is_symlink() and not path.is_fifo():
            with files.opened(path, os.O_RDWR | os.O_CREAT) as fd:
                os.ftruncate(fd, rng.randrange(200_000))
                os.pwrite(fd, rng.randbytes(9), rng.randrange(200_000))

    def pick():
        parent = root / rng.choice("abc")
        is_real = parent.is_dir() and not parent.is_symlink()
        return parent / rng.choice("abc") if is_real and rng.random() < 0.7 else parent

    changes = [
        *(write, write, os.mkdir, os.unlink, os.rmdir, os.mkfifo),
        lambda path: path.rename(pick()),
        lambda path: path.symlink_to(rng.choice([outside, outside / "a"])),
        lambda path: os.link(pick(), path, follow_symlinks=False),
    ]

    def churn():
        while not stop.wait(0.0001):
            with lock, contextlib.suppress(OSError):
                rng.choice(changes)(pick())

    @contextlib.contextmanager
    def pause():
        with lock:
            yield lambda: None
            paused.append(describe(root))

    thread, copier, compared = threading.Thread(target=churn), Copier(root), 0
    thread.start()
    try:
        while compared < 25:
            paused = []
            assert [describe(copier.copy(pause))] == paused or not paused
            compared += len(paused)
    finally:
        stop.set()
        thread.join()
    assert b"secret" not in copier.objects.values()
    assert describe(outside) == before


@pytest.mark.parametrize("path", [b"../outside/new", b"link/new", b"link", b"/new", b"./x", b""])
@pytest.mark.parametrize("kind", [stat.S_IFREG, stat.S_IFIFO])
def test_a_list_of_entries_cannot_write_outside_the_tree(tmp_path, path, kind):
    for name in ("outside", "volume", "copy"):
        (tmp_path / name).mkdir()
    (tmp_path / "volume/link").symlink_to(tmp_path / "outside")
    before, entries = describe(tmp_path / "outside"), Tree(tmp_path / "volume").scan().entries
    extra = replace(entries[b"link"], path=path, mode=kind | 0o777)
    with pytest.raises((CopyError, OSError)):
        build_tree(tmp_path / "copy", [*entries.values(), extra], Copier(None).place)
    assert describe(tmp_path / "outside") == before


def test_a_tree_that_is_too_deep_is_an_error(root):
    root.joinpath(*"d" * 300).mkdir(parents=True)
    with pytest.raises(CopyError, match="nested more than 256"):
        Tree(root).scan()


def test_staging_stops_before_the_disk_is_full(root, monkeypatch):
    monkeypatch.setattr(files, "STAGING_RESERVE", 0.9)
    (root / "file").write_bytes(bytes(30 << 20))
    with pytest.raises(CopyError, match="less than 90% of its disk free"):
        Copier(root).copy()
