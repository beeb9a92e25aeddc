"""Which keys a rotation uses, what counts as evidence, and when earlier database backups expire."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from nomadpy.backups.keys import first_keys, next_keys
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.backups import (
    BackupItem,
    BackupOverview,
    ClusterBackupPolicy,
    RecoveryFile,
    RestoreTest,
    Storage,
)
from nomadpy.restore.key_rotation import choose_keys, unproven
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.server.applications.backups import earlier_databases
from nomadpy.server.applications.backups.secrets import new_secrets
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY

ENTROPY = SystemEntropy()
FIRST = first_keys(ENTROPY)
SECOND, RIVAL = next_keys([FIRST], ENTROPY), next_keys([FIRST], ENTROPY)


@pytest.mark.parametrize(
    ("cluster", "in_file", "is_unconfirmed", "resumes"),
    [
        pytest.param(FIRST, FIRST, False, False, id="first rotation"),
        pytest.param(FIRST, SECOND, True, True, id="interrupted before the request"),
        pytest.param(SECOND, SECOND, True, True, id="interrupted after the request"),
        pytest.param(SECOND, SECOND, False, False, id="second rotation"),
        pytest.param(SECOND, FIRST, False, False, id="outdated file"),
        pytest.param(FIRST, SECOND, False, False, id="old snapshot"),
        pytest.param(RIVAL, SECOND, True, False, id="another laptop rotated"),
    ],
)
def test_only_an_unfinished_rotation_reuses_keys(cluster, in_file, is_unconfirmed, resumes):
    file = RecoveryFile(
        cluster_id="c", storage=Storage(url="s3://b"), keys=in_file, is_unconfirmed=is_unconfirmed
    )
    keys, is_resumed = choose_keys(cluster, file, ENTROPY)
    assert keys.includes(cluster)
    assert keys.includes(in_file)
    assert (keys.password in (cluster.password, in_file.password)) == is_resumed == resumes


@pytest.mark.parametrize(
    ("change", "is_proven"),
    [
        ({}, True),
        ({"backup_time": 9}, False),
        ({"error": "restic failed"}, False),
        ({"test": RestoreTest(time=15, passed_time=15)}, False),
        ({"test": RestoreTest(time=21, note="Not tested, because it has no primary")}, False),
        ({"test": RestoreTest(time=21, note="Not tested, because 2 TiB exceeds the disk")}, False),
        ({"test": RestoreTest(time=21, only_opened=True)}, True),
        ({"test": RestoreTest(time=15, only_opened=True)}, False),
    ],
)
def test_success_needs_a_new_backup_that_a_later_test_opened(change, is_proven):
    policy = ClusterBackupPolicy(enabled=True, keys_id="k", start_time=10, test_time=20)
    item = BackupItem(kind="volume", backup_time=11, test=RestoreTest(time=21, passed_time=21))
    overview = BackupOverview(policy=policy, items=[replace(item, **change)])
    assert (not list(unproven(overview, "k", ()))) == is_proven
    assert list(unproven(overview, "other", ()))


@pytest.mark.parametrize(("age_days", "is_deleted"), [(None, False), (13, False), (15, True)])
def test_a_databases_earlier_backups_stay_until_the_new_ones_cover_its_retention(
    s3, monkeypatch, age_days, is_deleted
):
    bucket = s3.new_bucket()
    credentials = {"access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY}
    storage = Storage(url=f"s3://{bucket}", endpoint=s3.endpoint, **credentials)
    monkeypatch.setattr(
        earlier_databases, "load_secrets", lambda *_: new_secrets(storage, SECOND, ENTROPY)
    )
    monkeypatch.setattr(earlier_databases, "policy_of", lambda _: ClusterBackupPolicy())
    current = f"postgres-{SECOND.id}/default"
    label = time.strftime("%Y%m%d-%H%M%SF", time.gmtime(time.time() - (age_days or 99) * 86400))
    manifest = "backup.manifest" if age_days else "backup.manifest.copy"
    earlier = [f"postgres/default/{part}/db-1/file" for part in ("archive", "backup")]
    others = [f"{current}/backup/db-1/{label}/{manifest}", "postgres/default/backup/db-12/file"]
    for key in earlier + others:
        s3.put(bucket, key)
    state = SimpleNamespace(namespace=lambda name: Namespace(name=name))
    core = SimpleNamespace(snapshot=lambda: state, clock=SystemClock())
    item = BackupItem(kind="database", namespace="default", id="db-1")
    settings = {"backup": f"{storage.url}/{current}", "retention_days": "14"}
    asyncio.run(earlier_databases.expire(core, None, item, settings))
    assert s3.keys(bucket) == sorted(others + ([] if is_deleted else earlier))
