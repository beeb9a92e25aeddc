"""Choosing a snapshot from a bucket."""

import io
import time
from pathlib import Path

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.backups import recovery_file
from nomadpy.backups.encryption import BackupKeys, generate_key
from nomadpy.backups.s3 import backup_name
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from nomadpy.models.gotime import from_ns
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.restore.plan import check_no_newer_snapshot, plan_cluster
from nomadpy.runtime.units import SECOND
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def recovery():
    """A cluster with snapshots from the seconds 10, 20 and 30. The last one is truncated."""
    store, keys = StateStore(), EncryptionKeys(state_key=generate_key(), password="unused")
    with store.transaction(1) as tx:
        ca = RootKey(key_id="ca", ca_certificate_pem=create_ca(now_ns=time.time_ns())[0])
        tx.put(schema.NODE_AUTHORITY, schema.ONLY, ca)
        tx.put(schema.CLUSTER_NETWORK, schema.ONLY, ClusterNetwork(allow_unencrypted=True))
    with s3_server() as s3:
        bucket = s3.new_bucket()
        for second, length in ((10, None), (20, None), (30, -1)):
            plain, encrypted = io.BytesIO(), io.BytesIO()
            meta = archive.Meta(id="test", index=1, term=1, created=from_ns(second * SECOND))
            archive.write(plain, meta, persist.write(store.snapshot()))
            BackupKeys(Path("key"), keys.state_key).encrypt(io.BytesIO(plain.getvalue()), encrypted)
            s3.put(
                bucket,
                f"state/{backup_name('nomad', second * SECOND, 1, '0123abcd')}",
                encrypted.getvalue()[:length],
            )
        storage = Storage(
            url=f"s3://{bucket}",
            endpoint=s3.endpoint,
            access_key_id=ACCESS_KEY,
            secret_access_key=SECRET_KEY,
        )
        yield RecoveryFile(cluster_id="0123abcd", storage=storage, keys=keys)


@pytest.mark.parametrize(("until_s", "saved_s", "skipped"), [(0, 20, 1), (19, 10, 0)])
def test_the_newest_intact_snapshot_up_to_the_time_is_used(recovery, until_s, saved_s, skipped):
    warnings = []
    journal, _ = plan_cluster(
        recovery, is_rehearsal=False, until_ns=until_s * SECOND, warn=warnings.append
    )
    assert (journal.saved_ns, len(warnings)) == (saved_s * SECOND, skipped)


@pytest.mark.parametrize("is_rehearsal", [False, True])
def test_only_a_rehearsal_gets_another_ca(recovery, is_rehearsal):
    journal, snapshot = plan_cluster(recovery, is_rehearsal=is_rehearsal, until_ns=0, warn=print)
    ca = archive.state_of(archive.read(io.BytesIO(snapshot))).node_authority()
    assert (ca.ca_certificate_pem.decode() != journal.original.ca_pem) == is_rehearsal


def test_the_plan_has_the_snapshots_network_settings(recovery):
    journal, _ = plan_cluster(recovery, is_rehearsal=False, until_ns=0, warn=print)
    assert journal.network.allow_unencrypted


def test_a_snapshot_that_appears_during_the_restore_stops_it(recovery):
    *_, earlier, newest = recovery_file.snapshots(recovery)
    check_no_newer_snapshot(recovery, newest)
    with pytest.raises(CliError, match="still running"):
        check_no_newer_snapshot(recovery, earlier)
