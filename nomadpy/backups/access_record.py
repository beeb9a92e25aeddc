"""The record of who still has access, which a restore applies to an older snapshot.

The leader rewrites it within seconds of a change, while snapshots are hourly and a restore can choose an earlier one. It
holds no secrets, so it is also written while the backups are paused for a rotation of all credentials.
"""

import io
from pathlib import Path

import msgspec

from nomadpy.backups import layout
from nomadpy.backups.encryption import BackupKeys
from nomadpy.backups.keys import state_keys
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from nomadpy.models.cluster.trust import Revocation
from nomadpy.runtime.errors import CorruptionError


class TokenRights(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an ACL token may do."""

    is_management: bool = False
    policies: list[str] = []
    roles: list[str] = []


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """The credentials that a cluster accepts."""

    tokens: dict[str, TokenRights] = {}
    """By accessor ID."""
    revocations: list[Revocation] = []
    trusted_cas: list[bytes] = []


class AccessRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The access at one log index and time."""

    index: int
    time_ns: int
    access: Access


def _key(storage: Storage, cluster_id: str) -> str:
    return f"{layout.directory(storage, layout.ACCESS)}{cluster_id}.age"


def write(storage: Storage, cluster_id: str, keys: EncryptionKeys, record: AccessRecord) -> None:
    """Replace the cluster's record. Blocks, and raises StorageError and OSError."""
    encrypted = io.BytesIO()
    plain = io.BytesIO(msgspec.json.encode(record))
    BackupKeys(Path("the backup policy"), keys.state_key).encrypt(plain, encrypted)
    layout.open_bucket(storage).upload(_key(storage, cluster_id), encrypted)


def read(recovery: RecoveryFile) -> AccessRecord | None:
    """Return the record, or None if the cluster never wrote one. Blocks, and raises StorageError and CorruptionError."""
    bucket, key = layout.open_bucket(recovery.storage), _key(recovery.storage, recovery.cluster_id)
    if key not in bucket.keys(key):
        return None
    encrypted, plain = io.BytesIO(), io.BytesIO()
    bucket.download(key, encrypted)
    encrypted.seek(0)
    state_keys(recovery.keys, "the recovery file").decrypt(encrypted, plain)
    try:
        return msgspec.json.decode(plain.getvalue(), type=AccessRecord)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptionError(f"it cannot be decoded: {error}") from error
