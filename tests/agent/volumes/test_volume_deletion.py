"""Deleting a host volume leaves none of its data on the disk."""

import asyncio

import pytest

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.host_volume_plugins import MkdirPlugin


@pytest.mark.parametrize(
    "directories",
    [
        pytest.param(["v1"], id="first attempt"),
        pytest.param([".removed/v1"], id="interrupted"),
        pytest.param([".removed/v1", "v1"], id="interrupted, and created again"),
    ],
)
def test_a_delete_removes_all_of_the_volumes_files_and_no_others(tmp_path, directories):
    for directory in [*directories, "v2"]:
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory / "data").touch()
    volume = VolumeRecord(id="v1", name="data", plugin_id="mkdir")
    asyncio.run(MkdirPlugin(tmp_path).delete(volume, "node"))
    assert list(tmp_path.rglob("data")) == [tmp_path / "v2/data"]
