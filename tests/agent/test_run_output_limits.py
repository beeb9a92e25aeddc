"""Which entries of an instance's output directory are kept."""

import os
import re
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.agent.alloc_dir import run_directories as directories
from nomadpy.agent.run_files.results import ResultCollector
from nomadpy.models.jobs.run_files import max_outputs
from nomadpy.runtime.errors import ConflictError
from tests.support.agent.agent_world import allocation, task


@pytest.fixture
def outputs(tmp_path):
    directories.create(tmp_path)
    return tmp_path / directories.OUTPUTS


def omissions(root, max_files):
    return " ".join(directories.select_outputs(root, max_files).omissions.describe())


def test_the_last_allowed_directory_is_accepted(tmp_path, outputs, monkeypatch):
    monkeypatch.setattr(directories, "_MAX_DIRECTORIES", 3)
    (outputs / "a/b/c").mkdir(parents=True)
    assert not omissions(tmp_path, 1000)
    (outputs / "d").mkdir()
    assert "more than 3 directories" in omissions(tmp_path, 1000)


def test_a_lower_limit_for_a_large_job_is_explained(tmp_path, outputs):
    assert [max_outputs(count) for count in (0, 50, 51, 1000, 5000)] == [1000, 1000, 980, 50, 50]
    for number in range(51):
        (outputs / str(number)).touch()
    assert re.search(r"more than 50 files, .* instances", omissions(tmp_path, 50))


@pytest.mark.parametrize(
    ("target", "source"),
    [
        ("model", "dir/model"),
        ("./../dir//model", "dir/model"),
        ("../shortcut/model", "dir/model"),
        ("../shortcut/../top", "top"),
        ("/alloc/run-outputs/top", "top"),
        ("{outputs}/top", "top"),
        ("link", None),
        ("missing", None),
        ("model/../model", None),
        ("../../private", None),
        ("../../../top", None),
        ("../escape/private", None),
        ("../escape/../top", None),
        ("{outputs}/../private", None),
        ("{outputs}-other/top", None),
        ("/top", None),
    ],
)
def test_a_link_is_kept_only_as_a_copy_of_another_output(tmp_path, outputs, target, source):
    (outputs / "dir").mkdir()
    for path in (outputs / "top", outputs / "dir/model", outputs.parent / "private"):
        path.write_text("data")
    (outputs / "shortcut").symlink_to("dir")
    (outputs / "escape").symlink_to(outputs.parent)
    (outputs / "dir/link").symlink_to(target.format(outputs=outputs))
    selection = directories.select_outputs(tmp_path, 1000)
    assert selection.sizes.keys() == {"top", "dir/model"}
    assert selection.aliases == ({"dir/link": source} if source else {})
    assert ("'dir/link'" in selection.omissions.describe()[0]) == (source is None)


def test_files_near_the_top_are_kept_first_and_links_last(tmp_path, outputs):
    (outputs / "a").mkdir()
    for name in ("z", *(f"a/{number}" for number in range(6))):
        (outputs / name).touch()
    (outputs / "link").symlink_to("z")
    selection = directories.select_outputs(tmp_path, 2)
    assert (list(selection.sizes), selection.aliases) == (["z", "a/0"], {})
    lost, link = selection.omissions.describe()
    assert lost.startswith("left out 'a/1', 'a/2', 'a/3' and 2 more: there are more than 2 files")
    assert link.startswith("left out 'link'")


def test_a_huge_directory_is_not_read_to_its_end(tmp_path, outputs, monkeypatch):
    monkeypatch.setattr(directories, "_MAX_ENTRIES", 5)
    for number in range(9):
        os.mkfifo(outputs / str(number))
    omissions = directories.select_outputs(tmp_path, 1000).omissions
    assert omissions.loses_data
    assert "only the first 5 entries" in omissions.describe()[0]


@pytest.mark.real_time
async def test_outputs_that_cannot_be_stored_are_removed_and_never_pass_for_none(tmp_path, outputs):
    (outputs / "a").write_text("data")
    staging = Mock(side_effect=ConflictError("the disk is full"))
    store = SimpleNamespace(images=SimpleNamespace(staging=staging))
    state = SimpleNamespace(put_hook=AsyncMock(side_effect=OSError("the disk is full")))
    # The second collector is that of a restarted agent, which finds no record.
    for cause in ("the disk is full", "an earlier attempt"):
        collector = ResultCollector(store, state, lambda _: str(tmp_path))
        outcome = await collector.collect(allocation(task()), lambda: None)
        assert cause in outcome.error
        assert not outputs.exists()


@pytest.mark.real_time
@pytest.mark.parametrize("was_seen_empty", [False, True])
async def test_after_a_reboot_no_outputs_is_a_success_only_if_none_were_written(
    tmp_path, outputs, was_seen_empty
):
    async def collect():
        state = SimpleNamespace(put_hook=AsyncMock())
        collector = ResultCollector(None, state, lambda _: str(tmp_path))
        return await collector.collect(allocation(task()), lambda: None)

    directories.note_start(tmp_path)
    if was_seen_empty:
        assert not (await collect()).error
    (tmp_path / directories.STARTED).write_text("an earlier boot")
    error = "Failed to store the outputs: the host restarted before they were synced to disk"
    assert (await collect()).error == ("" if was_seen_empty else error)
