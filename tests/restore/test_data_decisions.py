"""Which storage settings a restored cluster uses, and what the end of a restore does with its jobs."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from nomadpy.backups.keys import first_keys
from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backups import RecoveryFile, Storage
from nomadpy.restore import data
from nomadpy.restore.journal import Part
from nomadpy.runtime.entropy import SystemEntropy
from tests.restore.test_decisions import JOURNAL

OLD, NEW = (Storage(url="s3://bucket", access_key_id=key) for key in ("old", "new"))


@pytest.mark.parametrize(
    ("in_file", "old_works", "configured"),
    [(OLD, True, []), (OLD, False, []), (NEW, True, []), (NEW, False, [NEW])],
)
def test_the_recovery_files_storage_replaces_only_settings_that_no_longer_work(
    monkeypatch, in_file, old_works, configured
):
    stored = RecoveryFile(cluster_id="c", storage=OLD, keys=first_keys(SystemEntropy()))
    policy, snapshots = Mock(), Mock(side_effect=None if old_works else StorageError("denied"))
    monkeypatch.setattr(data, "policy", policy)
    monkeypatch.setattr(data, "RetryingReader", Mock())
    monkeypatch.setattr(data, "view", lambda *_: stored)
    monkeypatch.setattr(data.recovery_file, "snapshots", snapshots)
    data.DataRestore(Mock(), JOURNAL, Mock()).update_storage(replace(stored, storage=in_file))
    assert [call.args[1].storage for call in policy.configure.call_args_list] == configured
    policy.replace_keys.assert_not_called()


@pytest.mark.parametrize("is_volume_restored", [True, False])
def test_a_rehearsal_reports_its_jobs_as_stopped_and_requests_no_backup(is_volume_restored):
    job = Part("job", "default", "web")
    volume = Part("volume", "default", "data", is_done=is_volume_restored)
    client, journal = Mock(), replace(JOURNAL, is_rehearsal=True, parts=[job, volume])
    data.DataRestore(client, journal, Mock()).release()
    assert (job.is_done, job.note) == (True, "stopped")
    assert journal.is_finished == is_volume_restored
    assert [call.args[0] for call in client.put.call_args_list] == ["/v1/cluster/settings"]
