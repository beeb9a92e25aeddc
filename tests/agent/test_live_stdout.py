"""Read a running task's stdout across rotated log files."""

import pytest

from nomadpy.agent.alloc_dir.printed import PrintedOutput
from nomadpy.agent.run_files.live_stdout import read_piece
from nomadpy.runtime.errors import NotFoundError


@pytest.fixture
def log(tmp_path):
    directory = tmp_path / "alloc/logs"
    directory.mkdir(parents=True)
    return lambda number: directory / f"task.stdout.{number}"


def test_reading_begins_at_the_last_start_and_continues_in_the_next_file(tmp_path, log):
    assert not read_piece(tmp_path, "task", None).data
    log(0).write_text("earlier")
    PrintedOutput(tmp_path, "task").note_start()
    log(0).write_text("earlier, now")
    log(1).write_text("next")
    first = read_piece(tmp_path, "task", None)
    second = read_piece(tmp_path, "task", first.end)
    assert (first.data, first.has_more, first.is_cut) == (b", now", True, False)
    assert (second.data, second.has_more, second.is_cut) == (b"next", False, False)
    assert not read_piece(tmp_path, "task", second.end).data


def test_a_deleted_file_is_reported(tmp_path, log):
    log(0).write_text("a")
    position = read_piece(tmp_path, "task", None).end
    log(0).unlink()
    with pytest.raises(NotFoundError):
        read_piece(tmp_path, "task", position)
    log(2).write_text("c")
    piece = read_piece(tmp_path, "task", position)
    assert (piece.data, piece.is_cut) == (b"c", True)


def test_a_link_in_place_of_the_log_is_not_followed(tmp_path, log):
    (tmp_path / "private").write_text("private")
    log(0).symlink_to(tmp_path / "private")
    with pytest.raises(OSError, match="not a regular file"):
        read_piece(tmp_path, "task", None)
