"""A volume's retention deletes only its own scheduled backups from the repository that its namespace shares."""

from unittest.mock import AsyncMock

import pytest

from nomadpy.agent.volumes.backups.retention import expire
from nomadpy.backups.retention import DAY, LATEST
from nomadpy.models.cluster.backups import Retention
from nomadpy.models.nodes.volume_backup import VolumeBackup


@pytest.mark.parametrize("gap_ns", [1, DAY])
async def test_other_volumes_and_manual_backups_are_left_alone(gap_ns):
    rows = [
        ("neighbor", "other", "scheduled"),
        ("manual", "db", "manual"),
        ("misdated", "db", "scheduled"),
        ("old", "db", "scheduled"),
        *[("new", "db", "scheduled")] * LATEST,
    ]
    deleted = []
    repository = AsyncMock(misdated=lambda: {"misdated"})
    repository.forget.side_effect = repository.delete.side_effect = deleted.extend
    repository.backups.return_value = [
        VolumeBackup(id=name, time=1000 * DAY + number * gap_ns, volume_id=volume, reason=reason)
        for number, (name, volume, reason) in enumerate(rows)
    ]
    await expire(repository, "db", Retention(hourly=1, daily=0, weekly=0), "new")
    assert deleted == ["old"]
