"""A container chooses the archive that `cp` extracts, and must not be able to write anywhere else."""

import contextlib
import io
import random
import tarfile
from types import SimpleNamespace

import pytest

from nomadpy.stacks.operations.copying import save_archive

CLIENT = SimpleNamespace(warn=print)
KINDS = [tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.CHRTYPE]


def archive(*members):
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
        for name, kind, target in members:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname, entry.mode = kind, target, 0o6777
            entry.size = 3 if kind == tarfile.REGTYPE else 0
            tar.addfile(entry, io.BytesIO(b"new"))
    return packed.getvalue()


def test_no_sequence_of_archives_writes_outside_the_destination(tmp_path):
    (private := tmp_path / "private").mkdir()
    (private / "key").write_text("old")
    names = ["d/a", "d/a", "d/a/key", "d/..", "d/../../private/key", f"{private}/key", "d"]
    targets, saved = [str(private), f"{private}/key", "../../../private", "d/a"], 0
    for seed in range(300):
        rng, destination = random.Random(seed), tmp_path / "out" / str(seed)
        destination.mkdir(parents=True)
        for _ in range(4):
            members = [
                tuple(map(rng.choice, (names, KINDS, targets))) for _ in range(rng.randint(1, 2))
            ]
            with contextlib.suppress(OSError):
                save_archive(
                    CLIENT, [archive(("d", tarfile.DIRTYPE, ""), *members)], "d", str(destination)
                )
                saved += 1
        assert {path.name for path in destination.iterdir()} <= {"d"}
        assert not any(path.lstat().st_mode & 0o6000 for path in destination.glob("d/*"))
    assert saved > 100
    assert [(path.read_text(), path.stat().st_nlink) for path in private.iterdir()] == [("old", 1)]


def test_an_interrupted_download_keeps_the_earlier_file(tmp_path):
    def chunks():
        yield archive(("dump", tarfile.REGTYPE, ""))[:514]
        raise KeyboardInterrupt

    (tmp_path / "dump").write_text("old")
    with pytest.raises(KeyboardInterrupt):
        save_archive(CLIENT, chunks(), "dump", str(tmp_path))
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]
