"""The rotated log files of a task."""

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.drivers.supervisor.rotation import PENDING_LIMIT, RotatingLog, indexes


def contents(directory: Path) -> bytes:
    prefix = str(directory / "t.stdout")
    return b"".join(Path(f"{prefix}.{n}").read_bytes() for n in indexes(prefix))


@given(
    chunks=st.lists(st.binary(max_size=40), max_size=60),
    max_bytes=st.integers(min_value=1, max_value=50),
)
def test_every_byte_is_kept_in_order_and_no_file_is_too_long(
    tmp_path_factory: pytest.TempPathFactory, chunks: list[bytes], max_bytes: int
) -> None:
    directory = tmp_path_factory.mktemp("logs")
    for part in range(0, len(chunks), 7):
        log = RotatingLog(str(directory / "t.stdout"), max_files=10_000, max_bytes=max_bytes)
        for chunk in chunks[part : part + 7]:
            log.write(chunk)
        log.close()
    assert contents(directory) == b"".join(chunks)
    assert all(file.stat().st_size <= max_bytes for file in directory.iterdir())


@given(lines=st.lists(st.text("ab", max_size=9), min_size=1, max_size=40))
def test_lines_that_fit_a_file_are_never_cut(
    tmp_path_factory: pytest.TempPathFactory, lines: list[str]
) -> None:
    directory = tmp_path_factory.mktemp("logs")
    log = RotatingLog(str(directory / "t.stdout"), max_files=1000, max_bytes=10)
    for line in lines:
        log.write(f"{line}\n".encode())
    log.close()
    assert all(f.read_bytes().endswith(b"\n") for f in directory.iterdir())


def test_only_the_newest_files_stay(tmp_path: Path) -> None:
    prefix = str(tmp_path / "t.stdout")
    log = RotatingLog(prefix, max_files=3, max_bytes=4)
    for number in range(10):
        log.write(f"{number:03}\n".encode())
    log.close()
    assert indexes(prefix) == [7, 8, 9]
    assert contents(tmp_path) == b"007\n008\n009\n"


def test_output_is_buffered_during_a_disk_outage_and_loss_is_noted_once(tmp_path: Path) -> None:
    directory = tmp_path / "gone"
    directory.write_text("a file where the folder should be")
    log = RotatingLog(str(directory / "t.stdout"), max_files=3, max_bytes=1 << 20)
    log.write(b"first\n")
    assert log.has_pending
    log.write(b"x" * PENDING_LIMIT)
    log.write(b"lost too\n")
    assert log.lost_bytes == PENDING_LIMIT + 9
    directory.unlink()
    log.write(b"after\n")
    log.close()
    text = contents(directory)
    assert text.startswith(b"first\n[log: ")
    assert b"bytes lost: " in text
    assert text.endswith(b"after\n")
    assert not log.has_pending


def test_a_symlinked_log_directory_is_not_followed(tmp_path: Path) -> None:
    outside = tmp_path / "elsewhere"
    outside.mkdir()
    (tmp_path / "logs").symlink_to(outside)
    log = RotatingLog(str(tmp_path / "logs/t.stdout"), max_files=3, max_bytes=100)
    log.write(b"secret\n")
    assert log.has_pending
    assert os.listdir(outside) == []
    log.close()


def test_block_buffered_lines_stay_intact_and_world_readable(
    tmp_path: Path,
) -> None:
    data = b"123456\n" * 10_000
    before = os.umask(0o077)
    try:
        log = RotatingLog(str(tmp_path / "t.stdout"), max_files=10, max_bytes=16384)
        for start in range(0, len(data), 4096):
            log.write(data[start : start + 4096])
        log.close()
    finally:
        os.umask(before)
    assert contents(tmp_path) == data
    assert all(file.read_bytes().endswith(b"\n") for file in tmp_path.iterdir())
    assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o644}


@pytest.mark.parametrize("change", ["deleted", "moved", "emptied"])
def test_output_continues_after_an_operator_frees_disk_space(tmp_path: Path, change: str) -> None:
    log = RotatingLog(str(tmp_path / "t.stdout"), max_files=2, max_bytes=10)
    log.write(b"before\n")
    file = tmp_path / "t.stdout.0"
    if change == "deleted":
        file.unlink()
    elif change == "moved":
        file.rename(tmp_path / "old")
    else:
        file.write_bytes(b"")
    log.write(b"after\n")
    assert contents(tmp_path) == b"after\n"
    assert log.size == len(b"after\n")
