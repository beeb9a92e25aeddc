"""A service does not start on what is below the mount point of its data disk."""

import subprocess

import pytest

from nomadpy.daemon import data_mount
from nomadpy.runtime.errors import ConfigError


@pytest.mark.needs_root
def test_a_missing_mount_stops_the_agent_until_its_record_is_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(data_mount, "RECORDS", tmp_path)
    data = tmp_path / "data"
    data.mkdir()
    data_mount.require_data_mount(data, "nomadpy.service")
    subprocess.run(["mount", "-t", "tmpfs", "disk", data], check=True)
    try:
        data_mount.require_data_mount(data, "nomadpy.service")
        data_mount.require_data_mount(data, "nomadpy.service")
    finally:
        subprocess.run(["umount", data], check=True)
    with pytest.raises(ConfigError, match=f"no longer mounted at {data}.*nomadpy-data-mount"):
        data_mount.require_data_mount(data, "nomadpy.service")
    (tmp_path / "nomadpy-data-mount").unlink()
    data_mount.require_data_mount(data, "nomadpy.service")


def test_a_dangling_link_is_reported_with_its_target(tmp_path):
    (tmp_path / "data").symlink_to(tmp_path / "disk")
    with pytest.raises(ConfigError, match="/disk, which does not exist"):
        data_mount.require_link_target(tmp_path / "data")
