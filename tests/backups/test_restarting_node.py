"""Backups and test restores while a volume's node restarts."""

import asyncio
from unittest.mock import AsyncMock, Mock

from nomadpy.agent.backups import scratch_restore
from nomadpy.agent.backups.tasks import PolicyTasks
from nomadpy.agent.volumes.backups import tasks
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.local import backups
from nomadpy.models.calls.volume_backups import VolumeBackupsRequest
from nomadpy.models.cluster.backup_calls import BackupTask, TaskResult
from nomadpy.models.cluster.backups import BackupItem, BackupOverview, ClusterBackupPolicy


async def test_a_restarted_node_waits_for_its_settings_before_it_opens_a_repository(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(tasks, "restic_version", AsyncMock(return_value="1"))
    monkeypatch.setattr(Repository, "backups", AsyncMock(return_value=[]))
    monkeypatch.setattr(scratch_restore, "run_test", AsyncMock(return_value=TaskResult()))
    node = tasks.BackupTasks(
        VolumeBackupsBlock(), Mock(), cache_dir=tmp_path, users=Mock(), publish=Mock()
    )
    policy = PolicyTasks(
        Mock(), Mock(), tmp_path, node.open_repository, Mock(), node.await_settings
    )
    names = {"node_id": "n", "volume_id": "v", "namespace": "default", "name": "data"}
    async with asyncio.TaskGroup() as group:
        test = group.create_task(policy._work(BackupTask(id="t", kind="volume", **names)))
        listing = group.create_task(node.backups(None, VolumeBackupsRequest(**names)))
        await asyncio.sleep(1)
        node.configure(VolumeBackupsBlock(repository="s3:https://storage.invalid/bucket"))
        running = group.create_task(node.run())
        await asyncio.wait([test, listing])
        running.cancel()
    assert (test.result().error, listing.result().backups) == ("", [])


def test_backup_run_waits_for_a_backup_that_resumes(monkeypatch):
    def overview(is_state_pending, **volume):
        items = [BackupItem(kind="state", backup_pending=is_state_pending)]
        items.append(BackupItem(kind="volume", **volume))
        return BackupOverview(policy=ClusterBackupPolicy(enabled=True), items=items)

    overviews = [
        overview(True, error="The backup is waiting"),
        overview(False, backup_pending=True),
        overview(False, backup_time=1),
    ]
    monkeypatch.setattr(backups, "overview", Mock(side_effect=overviews))
    monkeypatch.setattr(backups, "poll", lambda: range(9))
    assert backups.wait(Mock(), backups=True, tests=False) == overviews[-1]
