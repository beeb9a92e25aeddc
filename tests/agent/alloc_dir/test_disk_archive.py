"""Ephemeral disk archives round-trip, and a malicious archive cannot write outside its destination."""

import hashlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from nomadpy.agent.alloc_dir import disk_archive
from nomadpy.agent.alloc_dir.disk_archive import ArchiveError, Entry, Unpacker, pack

MAX_BYTES = 10 * 1024 * 1024


def disk(root: Path) -> Path:
    """Create an allocation directory with data to migrate."""
    for part in ("alloc/data/deep/er", "alloc/logs", "web/local", "web/secrets", "api/local"):
        (root / part).mkdir(parents=True)
    (root / "alloc/data/deep/er/db").write_bytes(os.urandom(3 * disk_archive.CHUNK_BYTES + 17))
    (root / "alloc/data/empty").write_bytes(b"")
    (root / "alloc/data/tool").write_text("#!/bin/sh\n")
    (root / "alloc/data/tool").chmod(0o4755)
    (root / "alloc/data/deep").chmod(0o500)
    (root / "web/local/link").symlink_to("/etc/passwd")
    (root / "web/local/folder-link").symlink_to("..")
    (root / "web/local" / os.fsdecode(b"odd \xff name")).write_text("odd")
    (root / "web/secrets/key").write_text("secret")
    (root / "alloc/logs/web.stdout.0").write_text("log")
    os.mkfifo(root / "api/local/pipe")
    os.chown(root / "alloc/data/empty", 4242, 4343)
    os.chown(root / "api/local", 4242, 4343)
    os.utime(root / "alloc/data/empty", ns=(1_000_000_000, 1_500_000_000))
    return root


def unpacked(chunks: Iterable[bytes], root: Path, tasks: Any = ("web", "api")) -> Path:
    unpacker = Unpacker(root, tasks, most_bytes=MAX_BYTES)
    try:
        for chunk in chunks:
            unpacker.take([chunk])
        unpacker.commit()
    finally:
        unpacker.discard()
    return root


def sealed(*chunks: bytes) -> list[bytes]:
    total = hashlib.sha256(b"".join(chunks)).digest()
    return [*chunks, b"Z" + total]


def entry(path: str, kind: str = "f", **kwargs: Any) -> bytes:
    fields = {"mode": 0o644, "uid": 0, "gid": 0, "mtime_ns": 0, **kwargs}
    return b"E" + msgspec.msgpack.encode(Entry(kind=kind, path=path.encode(), **fields))


TOP = entry("alloc/data", "d")


@pytest.mark.needs_root
def test_round_trip_preserves_modes_owners_and_times(tmp_path: Path) -> None:
    old = disk(tmp_path / "old")
    new = unpacked(pack(old, ["web", "api"]), tmp_path / "new")
    assert sorted(os.listdir(new)) == ["alloc", "api", "web"]
    assert sorted(os.listdir(new / "alloc")) == ["data"]
    assert sorted(os.listdir(new / "web")) == ["local"]
    data = new / "alloc/data"
    original = old / "alloc/data/deep/er/db"
    assert (data / "deep/er/db").read_bytes() == original.read_bytes()
    assert stat.S_IMODE((data / "deep").stat().st_mode) == 0o500
    status = (data / "empty").stat()
    assert (status.st_uid, status.st_gid, status.st_mtime_ns) == (4242, 4343, 1_500_000_000)
    assert (new / "api/local").stat().st_uid == 4242
    assert os.listdir(new / "api/local") == []
    assert os.readlink(new / "web/local/link") == "/etc/passwd"
    assert os.readlink(new / "web/local/folder-link") == ".."
    assert (new / "web/local" / os.fsdecode(b"odd \xff name")).read_text() == "odd"


@pytest.mark.needs_root
def test_setuid_bits_are_dropped(tmp_path: Path) -> None:
    new = unpacked(pack(disk(tmp_path / "old"), ["web", "api"]), tmp_path / "new")
    assert stat.S_IMODE((new / "alloc/data/tool").stat().st_mode) == 0o755


@pytest.mark.needs_root
def test_only_a_complete_archive_replaces_existing_data(tmp_path: Path) -> None:
    chunks = list(pack(disk(tmp_path / "old"), ["web", "api"]))
    new = tmp_path / "new"
    (new / "alloc/data").mkdir(parents=True)
    (new / "alloc/data/mine").write_text("mine")
    with pytest.raises(ArchiveError, match="is truncated"):
        unpacked(chunks[:-1], new)
    assert (new / "alloc/data/mine").read_text() == "mine"
    assert os.listdir(new) == ["alloc"]
    unpacked(chunks, new)
    assert not (new / "alloc/data/mine").exists()


def test_any_flipped_bit_is_detected(tmp_path: Path) -> None:
    root = tmp_path / "old"
    (root / "alloc/data").mkdir(parents=True)
    (root / "alloc/data/db").write_text("precious rows")
    chunks = list(pack(root, []))
    for number, chunk in enumerate(chunks):
        for position in range(len(chunk)):
            broken = bytearray(chunk)
            broken[position] ^= 1
            with pytest.raises(ArchiveError):
                unpacked(
                    [*chunks[:number], bytes(broken), *chunks[number + 1 :]], tmp_path / "new", []
                )
    assert not (tmp_path / "new/alloc").exists()


@pytest.mark.parametrize(
    "path",
    [
        "alloc/data/../../../etc/x",
        "../x",
        "/etc/x",
        "alloc/data//x",
        "alloc/data/./x",
        "alloc/logs/x",
        "alloc/data",
        "other/local/x",
        "web/secrets/x",
        "web",
        ".migrating/x",
        "alloc/data/x\0y",
        "",
        "alloc/data/" + "x/" * 3000 + "x",
    ],
)
def test_escaping_paths_are_rejected(tmp_path: Path, path: str) -> None:
    with pytest.raises(ArchiveError):
        unpacked(sealed(TOP, entry(path)), tmp_path / "new")


def test_no_file_is_written_through_a_symlink(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    link = entry("alloc/data/link", "l", target=str(outside).encode())
    for next_ in (entry("alloc/data/link/x"), entry("alloc/data/link/d", "d")):
        with pytest.raises(ArchiveError):
            unpacked(sealed(TOP, link, next_), tmp_path / "new")
    # The symlink is not opened, and its target's owner is unchanged.
    with pytest.raises(ArchiveError):
        unpacked(sealed(TOP, link, entry("alloc/data/link")), tmp_path / "new")
    assert os.listdir(outside) == []


def test_a_top_level_symlink_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ArchiveError):
        unpacked(sealed(entry("alloc/data", "l", target=b"/etc")), tmp_path / "new")


@pytest.mark.needs_root
@pytest.mark.parametrize(
    "chunks",
    [
        [TOP, entry("alloc/data/x", size=MAX_BYTES + 1)],
        [TOP, entry("alloc/data/x", size=-1)],
        [TOP, entry("alloc/data/x", size=3), b"Dabcd"],
        [TOP, entry("alloc/data/x", size=3), b"Dab", entry("alloc/data/y")],
        [TOP, b"Dabc"],
        [TOP, entry("alloc/data/x", "c")],
        [TOP, entry("alloc/data/x"), entry("alloc/data/x")],
        [TOP, b"E\xff\xff"],
        [TOP, b"?"],
        [TOP, b""],
        [TOP, b"D" * (disk_archive.CHUNK_BYTES + 1)],
        [entry("alloc/data/x")],
        [TOP, entry("alloc/data/x", uid=2**40)],
        [b"Z" + b"0" * 32],
    ],
)
def test_an_invalid_archive_is_rejected_and_cleaned_up(tmp_path: Path, chunks: list[bytes]) -> None:
    with pytest.raises(ArchiveError):
        unpacked(sealed(*chunks), tmp_path / "new")
    assert os.listdir(tmp_path / "new") == []


def test_too_many_entries_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_archive, "MAX_ENTRIES", 3)
    files = [entry(f"alloc/data/{n}") for n in range(3)]
    with pytest.raises(ArchiveError, match="more than 3"):
        unpacked(sealed(TOP, *files), tmp_path / "new")
    unpacked(sealed(TOP, *files[:2]), tmp_path / "new")


def test_trailing_data_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ArchiveError):
        unpacked([*sealed(TOP), TOP], tmp_path / "new")


def test_a_disk_behind_a_link_is_not_packed(tmp_path: Path) -> None:
    root = tmp_path / "old"
    (root / "web").mkdir(parents=True)
    (root / "web/local").symlink_to("/etc")
    (root / "alloc").symlink_to("/usr")
    assert len(list(pack(root, ["web"]))) == 1


@given(st.lists(st.binary(max_size=60).map(lambda b: b"E" + b) | st.binary(max_size=60)))
@example([b"E\x96\xa6\x00\x00\x00\x00\x00\x80"])
def test_arbitrary_bytes_never_crash_the_unpacker(
    tmp_path_factory: pytest.TempPathFactory, chunks: list[bytes]
) -> None:
    root = tmp_path_factory.mktemp("new")
    with pytest.raises(ArchiveError):
        unpacked(chunks, root)
    assert os.listdir(root) == []


def test_an_interrupted_extraction_leaves_nothing_for_the_next(tmp_path: Path) -> None:
    interrupted = Unpacker(tmp_path, ["web"], most_bytes=MAX_BYTES)
    (tmp_path / disk_archive.ASIDE / "partial").write_text("from an earlier attempt")
    Unpacker(tmp_path, ["web"], most_bytes=MAX_BYTES)
    assert list((tmp_path / disk_archive.ASIDE).iterdir()) == []
    interrupted.discard()
    assert list(tmp_path.iterdir()) == []
