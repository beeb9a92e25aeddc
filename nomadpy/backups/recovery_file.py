"""Read and write the recovery file, and fetch the state snapshots that it leads to. Every function blocks."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import IO

import msgspec

from nomadpy.backups import layout
from nomadpy.backups.encryption import BackupKeys
from nomadpy.backups.s3 import StorageError, StoredBackup
from nomadpy.hcl.text_files import read_text
from nomadpy.models.cluster.backups import RecoveryFile
from nomadpy.runtime.atomic_file import replace_file
from nomadpy.runtime.errors import ConfigError

VERSION = 1
MAX_BYTES = 256 << 10


def parse(data: bytes, name: str) -> RecoveryFile:
    """Raises ConfigError, which quotes none of the contents."""
    if len(data) > MAX_BYTES:
        raise ConfigError(f"{name} is not a recovery file: it exceeds {MAX_BYTES >> 10} KiB")
    try:
        recovery = msgspec.json.decode(read_text(data), type=RecoveryFile)
    except (ValueError, RecursionError, msgspec.DecodeError):
        raise ConfigError(
            f"{name} is damaged, or is not a recovery file from `nomadpy backup enable`"
        ) from None
    if recovery.version > VERSION:
        raise ConfigError(f"{name} was written by a newer nomadpy; upgrade this one")
    if error := next(layout.storage_errors(recovery.storage), ""):
        raise ConfigError(f"{name} has invalid storage settings: {error}")
    BackupKeys(Path(name), recovery.keys.state_key)
    return recovery


def read(path: Path) -> RecoveryFile:
    """Raises ConfigError. Any file mode is accepted, because the file has usually just been downloaded."""
    try:
        with path.open("rb") as file:
            return parse(file.read(MAX_BYTES + 1), str(path))
    except OSError as error:
        raise ConfigError(f"cannot read the recovery file {path}: {error.strerror}") from error


def write(path: Path, recovery: RecoveryFile) -> None:
    """Write the file for its owner only. A file with other keys is never replaced. Raises ConfigError."""
    if path.exists():
        existing = read(path)
        if existing.keys != recovery.keys:
            raise ConfigError(f"{path} has the keys of other backups; choose another file name")
    try:
        replace_file(path, msgspec.json.format(msgspec.json.encode(recovery)) + b"\n", 0o600)
    except OSError as error:
        raise ConfigError(f"cannot write the recovery file {path}: {error.strerror}") from error


def snapshots(recovery: RecoveryFile) -> list[StoredBackup]:
    """Return the cluster's state snapshots, oldest first. Raises StorageError, also if there are none."""
    if stored := layout.state_snapshots(recovery.storage, recovery.cluster_id):
        return stored
    raise StorageError(f"{recovery.storage.url} has no snapshot of cluster {recovery.cluster_id}")


def download(recovery: RecoveryFile, snapshot: StoredBackup, target: IO[bytes]) -> None:
    """Decrypt a snapshot into `target`, and rewind it. Raises StorageError, CorruptionError and OSError."""
    with tempfile.TemporaryFile() as encrypted:
        layout.open_bucket(recovery.storage).download(snapshot.key, encrypted)
        encrypted.seek(0)
        BackupKeys(Path("the recovery file"), recovery.keys.state_key).decrypt(encrypted, target)
    target.seek(0)
