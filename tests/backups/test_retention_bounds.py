"""How many backups always stay, and when their space is reclaimed."""

from unittest.mock import AsyncMock

import pytest

from nomadpy.agent.volumes.backups.retention import expire
from nomadpy.backups.retention import DAY, HOUR, kept
from nomadpy.models.cluster.backups import Retention
from nomadpy.models.nodes.volume_backup import VolumeBackup

NONE = Retention(hourly=0, daily=0, weekly=0)


def test_the_three_newest_backups_always_stay():
    assert kept(range(10), NONE) == {7, 8, 9}


def test_a_week_runs_from_monday_to_sunday():
    # January 1, 1970 was a Thursday.
    times = [day * DAY for day in range(30)]
    assert sorted(kept(times, Retention(hourly=0, daily=0, weekly=9)))[:4] == times[3::7]


@pytest.mark.parametrize(
    ("hours", "operation"),
    [
        ([1, 2, 25, 26], "forget"),
        ([1, 2, 3, 25], "delete"),
        ([1, 25], "prune"),
    ],
)
async def test_only_the_first_backup_of_a_day_reclaims_space(hours, operation):
    repository = AsyncMock(misdated=set)
    repository.backups.return_value = [
        VolumeBackup(id=str(hour), time=hour * HOUR, volume_id="db", reason="scheduled")
        for hour in hours
    ]
    await expire(repository, "db", NONE, str(hours[-1]))
    assert [name for name, *_ in repository.method_calls] == ["backups", operation]
