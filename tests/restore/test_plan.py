"""Choosing a snapshot from a bucket."""

import contextlib
import io
import subprocess
import sys
import time
from pathlib import Path

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.backups import recovery_file
from nomadpy.backups.encryption import BackupKeys
from nomadpy.backups.keys import first_keys, next_keys
from nomadpy.backups.s3 import backup_name
from nomadpy.feature_state.network.schema import CLUSTER_NETWORK
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.backups import RecoveryFile, Storage
from nomadpy.models.gotime import from_ns
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.restore.plan import check_no_newer_snapshot, plan_cluster
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.units import SECOND
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


FIRST_KEYS = first_keys(SystemEntropy())
ROTATED_KEYS = next_keys([FIRST_KEYS], SystemEntropy())


@contextlib.contextmanager
def bucket_with(snapshots, file_keys):
    """Yield a recovery file. snapshots: each one's second, its keys, and the length to truncate it to."""
    store = StateStore(SCHEMA)
    with store.transaction(1) as tx:
        ca = RootKey(key_id="ca", ca_certificate_pem=create_ca(now_ns=time.time_ns())[0])
        tx.put(schema.NODE_AUTHORITY, schema.ONLY, ca)
        tx.put(CLUSTER_NETWORK, schema.ONLY, ClusterNetwork(allow_unencrypted=True))
    with s3_server() as s3:
        bucket = s3.new_bucket()
        for second, keys, length in snapshots:
            plain, encrypted = io.BytesIO(), io.BytesIO()
            servers = [archive.Server(id=f"server-{second}", address="192.0.2.1:4647")]
            meta = archive.Meta(
                id="test", index=1, term=1, created=from_ns(second * SECOND), servers=servers
            )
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
        yield RecoveryFile(cluster_id="0123abcd", storage=storage, keys=file_keys)


@pytest.fixture(scope="module")
def recovery():
    snapshots = [(10, FIRST_KEYS, None), (20, FIRST_KEYS, None), (30, FIRST_KEYS, -1)]
    with bucket_with(snapshots, FIRST_KEYS) as file:
        yield file


@pytest.mark.parametrize(("until_s", "saved_s", "skipped"), [(0, 20, 1), (19, 10, 0)])
def test_the_newest_intact_snapshot_up_to_the_time_is_used(recovery, until_s, saved_s, skipped):
    warnings = []
    journal, _ = plan_cluster(
        recovery, is_rehearsal=False, until_ns=until_s * SECOND, warn=warnings.append
    )
    assert (journal.saved_ns, len(warnings)) == (saved_s * SECOND, skipped)


def restored_second(recovery, until_s=0):
    warnings = []
    journal, _ = plan_cluster(
        recovery, is_rehearsal=False, until_ns=until_s * SECOND, warn=warnings.append
    )
    return journal.saved_ns // SECOND, " ".join(warnings)


def test_a_snapshot_written_with_replaced_keys_is_neither_verified_nor_restored(tmp_path):
    snapshots = [(10, FIRST_KEYS, None), (20, ROTATED_KEYS, None), (30, FIRST_KEYS, None)]
    with bucket_with(snapshots, ROTATED_KEYS) as recovery:
        second, warning = restored_second(recovery)
        assert second == 20
        assert "earlier recovery file may have written it" in warning
        assert restored_second(recovery, until_s=30) == (30, "")

        recovery_file.write(tmp_path / "recovery.json", recovery)
        command = [sys.executable, "-m", "nomadpy", "backup", "verify", tmp_path / "recovery.json"]
        verified = subprocess.run(command, capture_output=True, text=True, check=False)
    assert verified.returncode == 1
    assert "still opens with an earlier recovery file" in verified.stderr


def test_an_unfinished_rotation_restores_the_newest_snapshot_with_a_warning():
    with bucket_with([(10, FIRST_KEYS, None), (20, FIRST_KEYS, None)], ROTATED_KEYS) as recovery:
        second, warning = restored_second(recovery)
    assert second == 20
    assert "no readable snapshot has the new keys" in warning


@pytest.mark.parametrize("is_rehearsal", [False, True])
def test_only_a_rehearsal_gets_another_ca(recovery, is_rehearsal):
    journal, snapshot = plan_cluster(recovery, is_rehearsal=is_rehearsal, until_ns=0, warn=print)
    ca = archive.state_of(archive.read(io.BytesIO(snapshot), SCHEMA)).node_authority()
    assert (ca.ca_certificate_pem.decode() != journal.original.ca_pem) == is_rehearsal


@pytest.mark.parametrize(
    ("until_s", "expected"), [(0, ["server-20"]), (15, ["server-10", "server-20"])]
)
def test_the_servers_to_fence_include_those_that_joined_after_the_snapshot(
    recovery, until_s, expected
):
    journal, _ = plan_cluster(recovery, is_rehearsal=False, until_ns=until_s * SECOND, warn=print)
    assert journal.original.server_ids == expected


def test_the_plan_has_the_snapshots_network_settings(recovery):
    journal, _ = plan_cluster(recovery, is_rehearsal=False, until_ns=0, warn=print)
    assert journal.network.allow_unencrypted


def test_a_snapshot_that_appears_during_the_restore_stops_it(recovery):
    *_, earlier, newest = recovery_file.snapshots(recovery)
    check_no_newer_snapshot(recovery, newest)
    with pytest.raises(CliError, match="still running"):
        check_no_newer_snapshot(recovery, earlier)
