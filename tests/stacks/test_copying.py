"""A container chooses the archive that `cp` extracts, and must not be able to write anywhere else."""

import contextlib
import io
import random
import tarfile
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from nomadpy.agent.drivers.base import ExecInput
from nomadpy.agent.drivers.docker.files import copying as uploads
from nomadpy.models.allocations.attach import COPY_IN
from nomadpy.stacks.operations import copying
from nomadpy.stacks.operations.copying import save_archive
from tests.support.mutations import mutations

CLIENT = SimpleNamespace(warn=print)
ENTRY = '{"kind": "file", "name": "/a", "mode": 420, "time_s": 17, "size": 3, "target": "b"}'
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


@pytest.fixture
def upload(tmp_path, monkeypatch):
    """Return a function that sends messages to the agent's side, and returns its error."""
    monkeypatch.setattr(uploads, "user_id", AsyncMock(return_value=0))
    engine, put = AsyncMock(inspect=AsyncMock(return_value={"HostConfig": {}})), AsyncMock()
    engine.real_path.return_value = "/"

    async def send(*messages):
        async def inputs():
            for message in (*messages, '{"kind": "end"}'):
                yield ExecInput(data=message.encode())

        engine.reset_mock()
        async with contextlib.aclosing(inputs()) as stream:
            await uploads.Copy(engine, "c", str(tmp_path)).run([COPY_IN, "/", "d"], stream, put)
        has_failed = bool(put.call_args.args[0].exit_code)
        assert engine.write_files.called != has_failed
        return put.call_args_list[-2].args[0].data.decode() if has_failed else ""

    return send


@pytest.mark.real_time
async def test_a_damaged_upload_is_stored_or_rejected(upload):
    assert not await upload(ENTRY, "new")
    assert "leads out" in await upload(ENTRY.replace("/a", "/../../a"), "new")
    for text in (*mutations(ENTRY), ENTRY.replace("17", "9" * 400)):
        await upload(text, "new")


@pytest.mark.real_time
@pytest.mark.parametrize("limit", ["MAX_COPY_BYTES", "MAX_COPY_ENTRIES"])
async def test_a_copy_over_a_limit_writes_nothing(upload, tmp_path, monkeypatch, limit):
    for module in (copying, uploads):
        monkeypatch.setattr(module, limit, 1)
    assert "copy" in await upload(ENTRY, "new", ENTRY, "new")
    packed = archive(("d", tarfile.DIRTYPE, ""), ("d/a", tarfile.REGTYPE, ""))
    with pytest.raises(OSError, match=r"exceeds|more than"):
        save_archive(CLIENT, [packed], "d", str(tmp_path))
    assert not list(tmp_path.iterdir())


def test_a_download_that_was_cut_short_is_not_saved(tmp_path):
    packed = archive(
        ("d", tarfile.DIRTYPE, ""), ("d/a", tarfile.REGTYPE, ""), ("d/b", tarfile.REGTYPE, "")
    )
    for end in range(0, 5 * tarfile.BLOCKSIZE, 128):
        with pytest.raises((OSError, tarfile.TarError)):
            save_archive(CLIENT, [packed[:end]], "d", str(tmp_path))
    assert not list(tmp_path.iterdir())
