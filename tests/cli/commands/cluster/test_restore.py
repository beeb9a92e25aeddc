"""`cluster init -restore` rejects an unusable snapshot before it changes the host."""

import io

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.cli.faking import run


def snapshot_without_a_ca():
    state, file = StateStore(SCHEMA).snapshot(), io.BytesIO()
    archive.write(file, archive.Meta(id="1", index=state.index, term=1), persist.write(state))
    return file.getvalue()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        pytest.param(None, "No such file", id="missing"),
        pytest.param(snapshot_without_a_ca()[:100], "damaged", id="truncated"),
        pytest.param(snapshot_without_a_ca(), "nomadpy operator snapshot restore", id="no CA"),
    ],
)
def test_an_unusable_snapshot_changes_nothing(capsys, tmp_path, content, reason):
    file, data_dir = tmp_path / "backup.snap", tmp_path / "data"
    if content is not None:
        file.write_bytes(content)
    flags = ("-no-service", "-restore", str(file), "-data-dir", str(data_dir))
    status, _, err = run(capsys, "cluster", "init", *flags)
    assert status == 1
    assert reason in err
    assert not data_dir.exists()
