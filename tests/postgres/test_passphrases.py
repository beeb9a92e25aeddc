"""A database's own S3 location is encrypted with a passphrase that outlives the cluster."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import Settings
from nomadpy.local import snapshot_keys
from nomadpy.postgres import cluster_backups, control, lifecycle, operations, passphrases, record
from nomadpy.postgres.changes import Changes
from tests.postgres.test_restores import Cluster

LOCATION = "s3://bucket/postgres"


@pytest.fixture
def cluster(monkeypatch):
    """A cluster without backups or databases, used from a laptop."""
    cluster = Cluster(monkeypatch)
    cluster.client.settings, cluster.database = Settings(ssh="root@host"), None
    monkeypatch.setattr(snapshot_keys, "_HOST_CONFIG", "/nonexistent")
    monkeypatch.setattr(cluster_backups, "repository_of", lambda *_: None)
    monkeypatch.setattr(control, "deploy", Mock())
    for name in [name for name in os.environ if name.startswith("AWS_")] + [
        "CI",
        passphrases.VARIABLE,
    ]:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    return cluster


def on_this_machine():
    paths = Path(os.environ["NOMADPY_CONFIG_DIR"]).glob("backup-passphrases/*")
    return {path.read_text().strip() for path in paths}


def start(cluster, plan):
    lifecycle.start(cluster.client, plan, Mock())
    return plan.database


def create(cluster, name="db"):
    return start(cluster, lifecycle.plan_create(cluster.client, name, Changes(backup=LOCATION)))


def restore(cluster, source, name="copy"):
    return start(
        cluster, lifecycle.plan_restore(cluster.client, source, name, "", Changes(backup=LOCATION))
    )


def test_the_passphrase_is_saved_before_the_database_and_restores_it_in_a_new_cluster(cluster):
    saved_first = []
    record.save.side_effect = lambda *_: saved_first.append(on_this_machine())
    database = create(cluster)
    passphrase = database.backup_passphrase
    assert len(passphrase) == 64
    assert saved_first[0] == {passphrase}
    assert passphrase not in str(cluster.client.mock_calls)
    assert restore(cluster, "db").backup_passphrase == passphrase
    assert restore(cluster, database.id).backup_passphrase == passphrase
    assert restore(cluster, "copy", "third").backup_passphrase == passphrase
    assert create(cluster, "other").backup_passphrase not in ("", passphrase)


def test_unencrypted_backups_stay_readable_until_the_location_changes(cluster, monkeypatch):
    create(cluster, "other")
    old = restore(cluster, "old")
    assert old.backup_passphrase == ""
    old = replace(old, state="ready")
    monkeypatch.setattr(operations, "_renew_if_outdated", Mock())
    assert operations.update(cluster.client, old, Changes(backup=LOCATION)).backup_passphrase == ""
    moved = operations.update(cluster.client, old, Changes(backup="s3://bucket/new"))
    assert moved.backup_passphrase in on_this_machine()


@pytest.mark.parametrize(("value", "expected"), [("mine", "mine"), ("none", "")])
def test_the_variable_overrides_a_saved_passphrase(cluster, monkeypatch, value, expected):
    generated = create(cluster).backup_passphrase
    monkeypatch.setenv(passphrases.VARIABLE, value)
    assert create(cluster).backup_passphrase == restore(cluster, "db").backup_passphrase == expected
    assert on_this_machine() == {generated}


def test_a_host_generates_no_passphrase_unless_the_clusters_backups_include_it(
    cluster, monkeypatch
):
    cluster.client.settings = Settings()
    with pytest.raises(CliError, match=f"Set {passphrases.VARIABLE}"):
        create(cluster)
    record.save.assert_not_called()
    monkeypatch.setattr(cluster_backups, "repository_of", lambda *_: Mock(enabled=True))
    assert create(cluster).backup_passphrase
