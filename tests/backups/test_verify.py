"""`operator snapshot verify` accepts usable snapshots, encrypted or not, and explains why others are not."""

import base64
import io
import json

import msgspec
import pytest

from nomadpy.backups.encryption import BackupKeys, generate_key
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.formats import HIGHEST
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import StoredVariable
from nomadpy.models.consul.kv import StoredEntry
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.keys import create_root_key
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConfigError, CorruptionError, NomadError
from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.applications.backups.keeper import BackupKeeper
from nomadpy.server.networking.web_certificates.manager import CertificateManager
from nomadpy.simulator.scratch_restore import verify
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.cli.faking import run

ENTROPY = SeededEntropy("verify")
KEK = bytes(range(32))
INDEX = 900_000_000
"""The Raft index of a long-lived cluster. Verification time must not depend on it."""


@pytest.fixture(scope="module")
def rows():
    """The rows of a small cluster with a `keyring "file"` block, by table."""
    keyring, clock = Keyring(KEK), SystemClock()
    root = keyring.wrap(create_root_key("global", ENTROPY, clock), ENTROPY)
    certificate, key = create_ca(now_ns=clock.now_ns())
    ca_key = RootKey(key_id="ca", ca_certificate_pem=certificate, ca_key_pem=key)
    sealed = keyring.encrypt(keyring.open(root), "default", "db", {"password": "hunter2"}, ENTROPY)
    variable = StoredVariable(namespace="default", path="db", sealed=sealed)
    value = keyring.encrypt_value(keyring.open(root), "default", "app/db", b"hunter2", ENTROPY)
    return {
        "kv": (("default", "app/db"), StoredEntry(namespace="default", key="app/db", sealed=value)),
        "cluster": (schema.ONLY, schema.ClusterMetadata(cluster_id="c1", log_format=9)),
        "root_keys": (root.key_id, root),
        "node_authority": (schema.ONLY, keyring.wrap(ca_key, ENTROPY)),
        "variables": (("default", "db"), variable),
    }


def snapshot(rows, table="", redact=False, **changes):
    """An archive of the rows, with fields of one table's row changed."""
    empty = StateStore(SCHEMA).snapshot()
    tables = dict(empty.tables)
    for name, (key, row) in rows.items():
        writer = tables[name].writer()
        writer.put(key, msgspec.structs.replace(row, **changes) if name == table else row)
        tables[name] = writer.commit()
    state, file = Snapshot(INDEX, tables, empty.table_indexes, SCHEMA), io.BytesIO()
    state = archive.without_secrets(state) if redact else state
    archive.write(file, archive.Meta(id="x", index=INDEX, term=7), persist.write(state))
    file.seek(0)
    return file


def encrypted(key_file, data):
    target = io.BytesIO()
    BackupKeys(key_file).encrypt(io.BytesIO(data), target)
    return target.getvalue()


def decrypted(key_file, data):
    target = io.BytesIO()
    BackupKeys(key_file).decrypt(io.BytesIO(data), target)
    return target.getvalue()


@pytest.mark.slow
def test_the_command_verifies_an_encrypted_backup_given_both_keys(rows, key_file, tmp_path, capsys):
    backup, kek = tmp_path / "backup.snap.age", tmp_path / "kek"
    backup.write_bytes(encrypted(key_file, snapshot(rows).read()))
    kek.touch(0o600)
    kek.write_bytes(base64.b64encode(KEK))
    command = ["operator", "snapshot", "verify", "-json", str(backup)]
    for missing, path in (("-backup-key", key_file), ("-keyring-file", kek)):
        status, _, error = run(capsys, *command)
        assert (status, missing in error) == (1, True), error
        command += [missing, str(path)]
    status, output, error = run(capsys, *command)
    assert status == 0, error
    report = json.loads(output)
    assert (report["Encrypted"], report["Variables"], report["RootKeys"]) == (True, 1, 1)
    assert report["KVEntries"] == 1
    assert report["CAExpiry"]
    assert "hunter2" not in output
    assert "would destroy" in run(capsys, "operator", "snapshot", "redact", str(backup))[2]


def test_intact_files_with_unusable_contents_fail(rows):
    sealed, wrapped = rows["variables"][1].sealed, rows["node_authority"][1].wrapped
    replace = msgspec.structs.replace
    other_ca, _ = create_ca(now_ns=SystemClock().now_ns())
    for file, error in (
        (snapshot(rows, "variables", sealed=replace(sealed, data=bytes(40))), 'variable "db"'),
        (snapshot(rows, "variables", sealed=replace(sealed, key_id="deleted")), 'variable "db"'),
        (snapshot(rows, "kv", sealed=sealed), 'key "app/db"'),
        (
            snapshot(rows, "node_authority", wrapped=replace(wrapped, data=bytes(40))),
            "cannot decrypt",
        ),
        (snapshot(rows, "node_authority", ca_certificate_pem=other_ca), "CA key"),
        (snapshot(rows, "cluster", log_format=HIGHEST + 1), "log format"),
        (snapshot(rows, redact=True), "redacted"),
    ):
        with pytest.raises(NomadError, match=error):
            verify(file, Keyring(KEK))


def test_a_modified_truncated_or_extended_backup_is_rejected(key_file):
    chunk = 64 << 10
    data = encrypted(key_file, bytes(3 * chunk))
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in (60, chunk, -2)]
    truncated = [data[:size] for size in (25, 200, -1, -(chunk + 16))]
    for damaged in (*flipped, *truncated, data + b"x"):
        with pytest.raises(CorruptionError):
            decrypted(key_file, damaged)


def test_after_a_rotation_old_backups_decrypt_and_the_old_key_opens_no_new_ones(key_file):
    old_key, old_backup = key_file.read_text(), encrypted(key_file, b"old")
    key_file.write_text("\ufeff" + (generate_key() + old_key).replace("\n", "\r\n"))
    new_backup = encrypted(key_file, b"new")
    assert (decrypted(key_file, old_backup), decrypted(key_file, new_backup)) == (b"old", b"new")
    key_file.write_text(old_key)
    with pytest.raises(CorruptionError, match="no key in"):
        decrypted(key_file, new_backup)


def test_a_bad_key_file_is_rejected_without_quoting_it(key_file):
    key_file.write_text(key_file.read_text().strip()[:-1])
    with pytest.raises(ConfigError, match="line 2") as raised:
        BackupKeys(key_file)
    assert key_file.read_text()[-20:] not in raised.value.message
    key_file.chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 600"):
        BackupKeys(key_file)


def test_keygen_creates_a_private_key_and_never_replaces_one(tmp_path, capsys):
    path = tmp_path / "key"
    assert run(capsys, "operator", "snapshot", "keygen", str(path))[0] == 0
    backup = encrypted(path, b"data")
    assert run(capsys, "operator", "snapshot", "keygen", str(path))[0] == 1
    assert decrypted(path, backup) == b"data"


def test_the_scratch_server_takes_no_backups_sends_no_alerts_and_orders_no_certificates(
    rows, monkeypatch
):
    started = []

    async def record(duty):
        started.append(duty.name)

    for duty in (BackupKeeper, Notifier, CertificateManager):
        monkeypatch.setattr(duty, "run", record)
    verify(snapshot(rows), Keyring(KEK))
    assert started == []
