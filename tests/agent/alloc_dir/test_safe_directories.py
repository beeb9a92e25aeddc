"""Files that a task controls are opened only where they really are inside its directory."""

import os
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir.safe_directories import OutsideError, pinned_file


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "private").write_text("of the host")
    (tmp_path / "alloc").mkdir()
    (tmp_path / "alloc/file").write_text("of the task")
    return tmp_path / "alloc"


def test_a_file_stays_the_same_when_a_link_replaces_it(root: Path) -> None:
    with pinned_file(f"{root}/file", str(root)) as path:
        (root / "file").unlink()
        (root / "file").symlink_to(root.parent / "private")
        assert Path(path).read_text() == "of the task"


def test_links_inside_and_a_linked_root_are_followed(root: Path) -> None:
    linked = root.parent / "linked"
    linked.symlink_to(root)
    (root / "link").symlink_to("file")
    with pinned_file(f"{linked}/link", str(linked)) as path:
        assert Path(path).read_text() == "of the task"


@pytest.mark.parametrize("name", ["private", "missing", "alloc-other/file"])
def test_the_error_does_not_reveal_whether_an_outside_file_exists(root: Path, name: str) -> None:
    (root / "link").symlink_to(root.parent / name)
    with pytest.raises(OutsideError), pinned_file(f"{root}/link", str(root)):
        pass


def test_a_link_that_appears_just_before_the_file_is_opened_is_rejected(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_open = os.open

    def replace_and_open(path: str, flags: int, mode: int, *, dir_fd: int | None) -> int:
        (root / "file").unlink()
        (root / "file").symlink_to(root.parent / "private")
        return real_open(path, flags, mode, dir_fd=dir_fd)

    monkeypatch.setattr(os, "open", replace_and_open)
    with pytest.raises(OutsideError), pinned_file(f"{root}/file", str(root)):
        pass
