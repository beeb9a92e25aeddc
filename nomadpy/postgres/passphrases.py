"""Encrypt a database's own S3 location, and keep the passphrase next to the user's contexts. Everything raises CliError.

The database's variable has the passphrase too, but that is lost with the cluster unless `backup enable` is on.
"""

import hashlib
import os
import re
from pathlib import Path

from nomadpy.api_client.client import Client
from nomadpy.api_client.config_directory import config_directory
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.logins import private_directory
from nomadpy.local.snapshot_keys import outlives_cluster
from nomadpy.postgres import cluster_backups
from nomadpy.postgres.record import Database
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

VARIABLE = "NOMADPY_BACKUP_PASSPHRASE"
NONE = "none"
"""The value of VARIABLE for a location that is not encrypted."""
_DIRECTORY = "backup-passphrases"


def is_given() -> bool:
    """Return whether the user has chosen a passphrase, or none."""
    return bool(os.environ.get(VARIABLE, "").strip())


def _has_own_bucket(database: Database) -> bool:
    return database.backup.startswith("s3:") and not cluster_backups.is_relayed(database)


def _path(name: str, location: str) -> Path:
    digest = hashlib.sha256(location.encode()).hexdigest()[:12]
    return Path(config_directory(), _DIRECTORY, f"{name}-{digest}")


def _saved(name: str, location: str) -> list[str]:
    """Return the passphrases that databases with this name have had there, newest first."""
    path = _path(name, location)
    try:
        return path.read_text().splitlines() if config_directory() and exists(path) else []
    except (OSError, ValueError) as error:
        raise CliError(f"Cannot read the backup passphrase in {path}: {error}") from error


def _save(client: Client, database: Database) -> None:
    earlier = _saved(database.name, database.backup)
    path = _path(database.name, database.backup)
    lines = list(dict.fromkeys([database.backup_passphrase, *earlier]))
    try:
        private_directory(_DIRECTORY)
        replace_file(path, "\n".join([*lines, ""]).encode(), 0o600)
    except OSError as error:
        raise CliError(f"Cannot save the backup passphrase in {path}: {error.strerror}.") from error
    client.report(
        f"The backups are encrypted with the passphrase in {path}. Keep a copy, because they cannot be restored without it."
    )


def provide(client: Client, database: Database) -> None:
    """Give a database that starts using a location a passphrase, and save that before any backup depends on it."""
    if is_given() or not _has_own_bucket(database):
        return
    is_safe = outlives_cluster(client.settings)
    if database.backup_passphrase:
        if is_safe:
            _save(client, database)
        return
    if not (is_safe or _is_state_backed_up(client, database)):
        raise CliError(
            f"The backups in {database.backup} need a passphrase, and one that is saved on a cluster host or a CI runner "
            f"could be lost. Set {VARIABLE} to a secret that you keep outside the cluster."
        )
    earlier = _saved(database.name, database.backup)
    database.backup_passphrase = earlier[0] if earlier else SystemEntropy().token_bytes(32).hex()
    _save(client, database)


def _is_state_backed_up(client: Client, database: Database) -> bool:
    try:
        repository = cluster_backups.repository_of(client, database)
    except ApiError as error:
        if error.code != 403:
            raise
        return False
    return repository is not None and repository.enabled


def use_saved(database: Database) -> None:
    """Take the passphrase that this machine has for the source of a restore. Without one, the source is not encrypted."""
    if is_given() or not _has_own_bucket(database):
        return
    source = database.restore_source
    for name in (source, re.sub(r"-[0-9a-f]{8}$", "", source)):
        if saved := _saved(name, database.backup):
            database.backup_passphrase = saved[0]
            return


def is_unencrypted(database: Database) -> bool:
    """Return whether anyone who can read the bucket can read its backups."""
    return _has_own_bucket(database) and not database.backup_passphrase
