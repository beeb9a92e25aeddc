"""What counts as a passed test of a repository."""

from unittest.mock import AsyncMock

import pytest

from nomadpy.agent.backups.scratch_restore import run_test
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.models.cluster.backup_calls import BackupTask
from nomadpy.models.cluster.backups import ClusterBackupPolicy, RestoreTest
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.server.applications.backups.restore_tests import after

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(
    ("stored_mb", "budget_mb", "read_mb"), [(100, 15, 0), (100, 0, 0), (100, 16, 16), (2, 3, 2)]
)
async def test_a_repository_passes_only_if_some_data_was_read(
    tmp_path, stored_mb, budget_mb, read_mb
):
    repository = AsyncMock(Repository)
    repository.size.return_value = stored_mb << 20
    task = BackupTask(id="", node_id="", kind="repository", download_bytes=budget_mb << 20)
    result = await run_test(repository, task, tmp_path / "scratch")
    repository.check.assert_awaited_once()
    record = after(ClusterBackupPolicy(), RestoreTest(), result, 5)
    assert (record.downloaded_bytes >> 20, record.error) == (read_mb, "")
    assert (bool(record.passed_time), "-test-download" in record.note) == (read_mb > 0, not read_mb)


async def test_a_backup_that_exceeds_the_budget_is_recorded_as_only_opened(tmp_path):
    repository = AsyncMock(Repository)
    repository.backups.return_value = [
        VolumeBackup(id="b", time=1, volume_id="v", reason="scheduled")
    ]
    repository.size.return_value = 2
    task = BackupTask(id="", node_id="", kind="volume", volume_id="v", disk_bytes=1)
    result = await run_test(repository, task, tmp_path / "scratch")
    record = after(ClusterBackupPolicy(), RestoreTest(), result, 5)
    assert (record.only_opened, record.passed_time) == (True, 0)
    repository.restore.assert_not_awaited()
