"""The limits on the files and directories in an instance's outputs."""

import pytest

from nomadpy.agent.alloc_dir import run_directories as directories
from nomadpy.models.jobs.run_files import max_outputs
from nomadpy.runtime.errors import InvalidRequestError


@pytest.fixture
def outputs(tmp_path):
    directories.create(tmp_path)
    return tmp_path / directories.OUTPUTS


def test_the_last_allowed_directory_is_accepted(tmp_path, outputs, monkeypatch):
    monkeypatch.setattr(directories, "_MAX_DIRECTORIES", 3)
    (outputs / "a/b/c").mkdir(parents=True)
    assert directories.list_outputs(tmp_path, 1000) == {}
    (outputs / "d").mkdir()
    with pytest.raises(InvalidRequestError, match="more than 3 directories"):
        directories.list_outputs(tmp_path, 1000)


def test_a_lower_limit_for_a_large_job_is_explained(tmp_path, outputs):
    assert [max_outputs(count) for count in (0, 50, 51, 1000, 5000)] == [1000, 1000, 980, 50, 50]
    for number in range(51):
        (outputs / str(number)).touch()
    with pytest.raises(InvalidRequestError, match=r"more than 50 files, .* instances"):
        directories.list_outputs(tmp_path, 50)
