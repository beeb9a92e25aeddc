"""A backup with a wrong date neither passes for the newest nor displaces the others."""

import time

import pytest

from nomadpy.agent.volumes.backups.retention import expire
from nomadpy.backups import layout
from nomadpy.backups.retention import DAY
from nomadpy.backups.s3 import backup_name
from nomadpy.backups.selection import choose_together
from nomadpy.models.cluster.backups import Retention
from tests.agent.volumes.test_repository_repair import repository
from tests.backups.test_destinations import storage

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.mark.parametrize("days", [(0, 365, 1), (0, 1, 2, -9000)], ids=["ahead", "behind"])
async def test_the_volume_backup_that_was_taken_last_is_restored(tmp_path, days):
    (volume := tmp_path / "volume").mkdir()
    backups = repository(tmp_path)
    await backups.ensure()
    ids = []
    for day in days:
        (volume / "rows").write_text(str(day))
        ids.append(
            await backups.back_up(str(volume), "v", "scheduled", time_ns=(20_000 + day) * DAY)
        )
    await expire(backups, "v", Retention(), ids[-1])
    listed = await repository(tmp_path).backups()
    assert [backup.id for backup in listed] == ids
    assert listed == sorted(listed, key=lambda backup: backup.time)
    await backups.restore(choose_together({"v": listed})["v"].id, tmp_path / "restored")
    assert (tmp_path / "restored/volume/rows").read_text() == str(days[-1])


def test_a_snapshot_from_the_future_is_dated_by_its_upload(s3):
    bucket = s3.new_bucket()
    keys = []
    for ahead_ns in (365 * DAY, 10**9):
        keys.append("state/" + backup_name("nomad", time.time_ns() + ahead_ns, 1, "cccccccc"))
        s3.put(bucket, keys[-1])
    listed = layout.state_snapshots(storage(s3, f"s3://{bucket}"), "cccccccc")
    assert [snapshot.key for snapshot in listed] == keys
