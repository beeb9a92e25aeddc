"""Read and write the recovery file, and fetch the state snapshots that it leads to. Every function blocks."""

import asyncio
import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO

import msgspec
from msgspec.structs import replace

from nomadpy.backups import layout, retirement
from nomadpy.backups.access import REQUEST_TIMEOUT_S, in_thread
from nomadpy.backups.keys import state_keys
from nomadpy.backups.s3 import StorageError, StoredBackup
from nomadpy.hcl.text_files import read_text
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from nomadpy.runtime.errors import ConfigError, CorruptionError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

VERSION = 2
"""Only a file with rotated keys has version 2, so that earlier releases still read the others."""
MAX_BYTES = 256 << 10


def parse(data: bytes, name: str) -> RecoveryFile:
    """Raises ConfigError, which quotes none of the contents."""
    if len(data) > MAX_BYTES:
        raise ConfigError(f"{name} is not a recovery file: it exceeds {MAX_BYTES >> 10} KiB")
    try:
        text = read_text(data)
    except ValueError as error:
        raise ConfigError(f"{name} {error}") from None
    try:
        recovery = msgspec.json.decode(text, type=RecoveryFile)
    except (ValueError, RecursionError, msgspec.DecodeError) as error:
        # msgspec names a position or a field, but no value.
        cause = f" ({error})" if isinstance(error, msgspec.DecodeError) else ""
        raise ConfigError(
            f"{name} is damaged{cause}, or is not a recovery file from `nomadpy backup enable`"
        ) from None
    if recovery.version > VERSION:
        raise ConfigError(f"{name} was written by a newer nomadpy; upgrade this one")
    if problem := next(layout.storage_errors(recovery.storage), ""):
        raise ConfigError(f"{name} has invalid storage settings: {problem}")
    state_keys(recovery.keys, name)
    return recovery


def read(path: Path) -> RecoveryFile:
    """Raises ConfigError. Any file mode is accepted, because the file has usually just been downloaded."""
    try:
        with path.open("rb") as file:
            return parse(file.read(MAX_BYTES + 1), str(path))
    except OSError as error:
        raise ConfigError(f"cannot read the recovery file {path}: {error.strerror}") from error


def connect(path: Path, warn: Callable[[str], object]) -> RecoveryFile:
    """Read the file, and use the environment's access key if the bucket rejects the file's. Raises ConfigError and StorageError.

    The file's key comes first, because a restore stores the key in the cluster, and the environment may have a personal one.
    """
    recovery = read(path)
    if not (rejection := _rejection(recovery.storage)):
        return recovery
    problem = f"the bucket rejected the access key from {path}"
    variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    storage = replace(
        recovery.storage,
        access_key_id=os.environ.get("AWS_ACCESS_KEY_ID", "").strip(),
        secret_access_key=os.environ.get("AWS_SECRET_ACCESS_KEY", "").strip(),
    )
    if any(layout.storage_errors(storage)) or os.environ.get("AWS_SESSION_TOKEN"):
        raise StorageError(
            f"{problem} ({rejection}). Export a working key as {variables}, without AWS_SESSION_TOKEN"
        )
    if rejection := _rejection(storage):
        raise StorageError(f"{problem}, and also the one in {variables} ({rejection})")
    warn(
        f"Warning: {problem}, so the one in {variables} is used, and a restored cluster keeps it. "
        "Once the cluster has that key, replace the file with: nomadpy backup recovery-file"
    )
    return replace(recovery, storage=storage)


def _rejection(storage: Storage) -> str:
    bucket, prefix = layout.open_bucket(storage), layout.directory(storage, layout.STATE)
    try:
        asyncio.run(in_thread(lambda: bucket.keys(prefix), storage.url, REQUEST_TIMEOUT_S))
    except StorageError as error:
        if not error.is_denied:
            raise
        return error.message
    return ""


def write(path: Path, recovery: RecoveryFile) -> None:
    """Write the file for its owner only. No key in an existing file is ever lost. Raises ConfigError."""
    if exists(path):
        existing = read(path)
        if not recovery.keys.includes(existing.keys):
            if existing.is_unconfirmed:
                raise ConfigError(
                    f"{path} has the keys of an unfinished rotation; finish it with `nomadpy backup rotate-keys`, or choose another file name"
                )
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


def replaced_warning(recovery: RecoveryFile) -> str:
    """Return a sentence if a key rotation has replaced the file, or "". Raises StorageError."""
    if retirement.keys_marker(recovery.keys) not in retirement.markers(recovery.storage):
        return ""
    return "`nomadpy backup rotate-keys` has replaced this recovery file, so it opens no backup from after that."


def download(recovery: RecoveryFile, snapshot: StoredBackup, target: IO[bytes]) -> bool:
    """Decrypt a snapshot into `target`, and rewind it. Raises StorageError, CorruptionError and OSError.

    Return whether the current keys opened it. If not, anyone with an earlier recovery file could have written it.
    """
    with tempfile.TemporaryFile() as encrypted:
        layout.open_bucket(recovery.storage).download(snapshot.key, encrypted)
        try:
            _decrypt(recovery.keys.current, encrypted, target)
        except CorruptionError:
            if not recovery.keys.earlier:
                raise
            _decrypt(recovery.keys, encrypted, target)
            return False
    return True


def _decrypt(keys: EncryptionKeys, encrypted: IO[bytes], target: IO[bytes]) -> None:
    encrypted.seek(0)
    state_keys(keys, "the recovery file").decrypt(encrypted, target)
    target.seek(0)
