"""A snapshot is always saved encrypted, and a cluster gets only a key that would outlive it."""

import base64
import contextlib
import hashlib
import io
import json
from pathlib import Path

import pytest

from nomadpy.api_client.client import Client, Response
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import Settings
from nomadpy.backups import recovery_file
from nomadpy.backups.encryption import MAGIC, encrypt_for, new_key, read_keys, recipient_of
from nomadpy.backups.keys import first_keys
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.local import snapshot_keys
from nomadpy.local.snapshots import SnapshotSource, save_redacted_snapshot, save_snapshot
from nomadpy.models.cluster.backups import RecoveryFile
from nomadpy.provisioning import upgrade_snapshots
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.server.backup_policy import STORAGE

LAPTOP, HOST = Settings(address="https://127.0.0.1:4646", ssh="root@host"), Settings()


class Cluster:
    """keys: its snapshot keys. is_old: it knows neither keys nor recipients, as in release 0.5.0."""

    def __init__(self, monkeypatch):
        self.keys, self.is_old, self.is_admin = [], False, True
        monkeypatch.setattr(
            Client, "raw", lambda _, *call, **request: self.respond(*call, **request)
        )
        monkeypatch.setattr(snapshot_keys, "_HOST_CONFIG", "/nonexistent")
        monkeypatch.delenv("CI", raising=False)

    def respond(self, method, path, *, data=None, query=None, **_):
        if path == "/v1/operator/snapshot":
            return self.snapshot(query["recipient"])
        if path == snapshot_keys.PATH and self.is_old:
            return Response(404, {}, b"")
        if method == "PUT":
            (key,) = json.loads(data)["Keys"]
            assert key in snapshot_keys.saved_keys(), "the key was not saved first"
            self.keys.insert(0, key)
        status = {"ClusterID": "0123abcd-0", "IsEncrypted": bool(self.keys)}
        return Response(
            200, {}, json.dumps(status | {"Keys": self.keys if self.is_admin else None}).encode()
        )

    def snapshot(self, recipient):
        file, meta = io.BytesIO(), archive.Meta(id="saved", index=0, term=1)
        archive.write(file, meta, persist.write(StateStore(SCHEMA).snapshot()))
        if not self.is_old:
            plain, file = file, io.BytesIO()
            encrypt_for([recipient, *map(recipient_of, self.keys[:1])], plain, file)
        digest = base64.b64encode(hashlib.sha256(file.getvalue()).digest()).decode()
        return Response(200, {"digest": f"sha-256={digest}"}, file.getvalue())


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


def saved_id(path, key_file=""):
    contents = SnapshotSource(str(path), key_file=str(key_file)).read()
    contents.state.close()
    return contents.meta.id


@pytest.mark.parametrize("is_old", [False, True])
def test_a_snapshot_opens_only_where_its_key_is(cluster, is_old, tmp_path, monkeypatch):
    cluster.is_old = is_old
    key = save_snapshot(Client(LAPTOP), path := tmp_path / "a.snap")
    assert path.read_bytes().startswith(MAGIC)
    assert (cluster.keys, key.is_at_risk) == ([] if is_old else [key.key], False)
    assert saved_id(path) == "saved"
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path / "stranger"))
    with pytest.raises(CliError, match="does not have its key"):
        saved_id(path)
    assert saved_id(path, key.path) == "saved"


@pytest.mark.parametrize(("settings", "ci"), [(HOST, ""), (LAPTOP, "true")])
def test_a_key_on_a_host_or_in_ci_reaches_the_cluster_only_with_a_copy(
    cluster, settings, ci, tmp_path, monkeypatch
):
    monkeypatch.setenv("CI", ci)
    client = Client(settings)
    snapshot_keys.provide(client)
    assert save_snapshot(client, tmp_path / "a.snap").is_at_risk
    assert cluster.keys == []
    status = snapshot_keys.read_status(client)
    with pytest.raises(CliError, match="Cannot write"):
        snapshot_keys.set_up(client, status, rotate=False, copy=tmp_path / "missing/key")
    assert cluster.keys == []
    snapshot_keys.set_up(client, status, rotate=False, copy=tmp_path / "copy.key")
    assert cluster.keys == read_keys(tmp_path / "copy.key")
    assert saved_id(tmp_path / "a.snap", tmp_path / "copy.key") == "saved"
    assert not save_snapshot(client, tmp_path / "b.snap").is_at_risk


def test_the_key_of_an_upgrades_snapshot_becomes_the_clusters_and_survives_a_rotation(
    cluster, tmp_path
):
    client, cluster.is_old = Client(LAPTOP), True
    key = save_snapshot(client, tmp_path / "a.snap")
    cluster.is_old = False
    snapshot_keys.provide(client)
    assert cluster.keys == [key.key]
    snapshot_keys.set_up(client, snapshot_keys.read_status(client), rotate=True)
    assert read_keys(key.path) == cluster.keys == [cluster.keys[0], key.key]


def test_a_copy_never_replaces_another_clusters_keys(cluster, tmp_path):
    client, other = Client(LAPTOP), tmp_path / "other.key"
    other.touch(0o600)
    other.write_text(key := new_key())
    with pytest.raises(CliError, match="keys of other snapshots"):
        snapshot_keys.set_up(client, snapshot_keys.read_status(client), rotate=False, copy=other)
    assert (other.read_text(), cluster.keys) == (key, [])


def test_a_token_that_only_saves_keeps_no_key_and_the_recovery_file_opens_its_snapshot(
    cluster, tmp_path
):
    recovery = RecoveryFile(cluster_id="c", storage=STORAGE, keys=first_keys(SystemEntropy()))
    recovery_file.write(tmp_path / "recovery.json", recovery)
    cluster.keys, cluster.is_admin = [recovery.keys.state_key], False
    save_snapshot(Client(HOST), tmp_path / "a.snap")
    save_redacted_snapshot(Client(HOST), tmp_path / "redacted.snap")
    assert snapshot_keys.saved_keys() == []
    assert saved_id(tmp_path / "a.snap", tmp_path / "recovery.json") == "saved"
    assert saved_id(tmp_path / "redacted.snap") == "saved"


def test_finalization_deletes_only_that_clusters_upgrade_snapshots():
    pending = upgrade_snapshots.new_path("0123abcd-0", 15)
    unencrypted = pending.with_name("before-upgrade-0123abcd-20260101-000000.snap")
    kept = {
        upgrade_snapshots.new_path("0123abcd-0", 16),
        upgrade_snapshots.new_path("ffffffff-0", 15),
        Path(f"{pending}.copy"),
    }
    for path in (pending, unencrypted, *kept):
        path.touch()
    upgrade_snapshots.delete_finalized(Client(HOST), "0123abcd-0", 15)
    assert set(pending.parent.iterdir()) == {pending, unencrypted, *kept}
    upgrade_snapshots.delete_finalized(Client(HOST), "0123abcd-0", 16)
    assert set(pending.parent.iterdir()) == kept


@pytest.mark.parametrize("is_admin", [True, False])
def test_a_restore_uses_the_running_clusters_keys(cluster, is_admin, tmp_path):
    cluster.keys, cluster.is_admin = [new_key()], is_admin
    path = tmp_path / "saved.snap"
    path.write_bytes(cluster.snapshot(recipient_of(new_key())).body)
    source = SnapshotSource(str(path))
    source.cluster = Client(HOST)
    with (
        contextlib.nullcontext() if is_admin else pytest.raises(CliError, match="not have its key")
    ):
        source.read().state.close()
