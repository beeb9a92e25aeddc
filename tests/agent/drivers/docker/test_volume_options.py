"""A volume whose options cannot be synced does not fail its task. See also volumes/test_power_loss.py."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.agent.drivers.docker import volume_options


@pytest.mark.parametrize(("error", "warns"), [(PermissionError, True), (FileNotFoundError, False)])
async def test_an_agent_without_root_warns_that_it_cannot_sync(error, warns, monkeypatch, caplog):
    monkeypatch.setattr(volume_options, "sync_path", Mock(side_effect=error))
    mounts = [{"Driver": "local", "Source": "/var/lib/docker/volumes/data/_data"}]
    engine = Mock(inspect=AsyncMock(return_value={"Mounts": mounts}))
    request = {"HostConfig": {"Mounts": [{"VolumeOptions": {"DriverConfig": {}}}]}}
    await volume_options.flush_volume_options(engine, "container", request)
    assert ("power failure" in caplog.text) == warns
