"""Hourly, daily and weekly retention."""

from datetime import UTC, datetime

from nomadpy.agent.volumes.backups.retention import expired
from nomadpy.backups.retention import DAY, HOUR, kept
from nomadpy.models.cluster.backups import Retention
from nomadpy.models.nodes.volume_backup import VolumeBackup

WEDNESDAY_NOON = int(datetime(2026, 3, 18, 12, tzinfo=UTC).timestamp()) * 10**9


def test_expiring_after_every_backup_leaves_the_last_of_each_hour_day_and_week():
    times = set()
    for time_ns in range(WEDNESDAY_NOON - 40 * DAY, WEDNESDAY_NOON + 1, HOUR):
        times = kept({*times, time_ns}, Retention(hourly=4, daily=3, weekly=3))
    dates = [f"{datetime.fromtimestamp(ns / 1e9, UTC):%a %d %H}" for ns in sorted(times)]
    assert dates == [
        "Sun 08 23",
        "Sun 15 23",
        "Mon 16 23",
        "Tue 17 23",
        *(f"Wed 18 {hour:02}" for hour in (9, 10, 11, 12)),
    ]


def test_a_long_outage_expires_nothing():
    times = {hour * HOUR for hour in range(10)} | {WEDNESDAY_NOON}
    assert kept(times, Retention()) == times


def test_the_last_consistent_backup_and_one_from_a_slow_clock_are_kept():
    backups = [
        VolumeBackup(
            id=str(day), time=day * DAY, volume_id="v", reason="scheduled", consistent=day == 1
        )
        for day in range(7)
    ]
    assert expired(backups, Retention(hourly=1, daily=0, weekly=0), just_saved="0") == ["2", "3"]
