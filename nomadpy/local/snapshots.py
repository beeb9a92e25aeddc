"""Save a snapshot on the user's machine, or open one from a file or an s3:// URL and decrypt it if necessary."""

import base64
import contextlib
import hashlib
import io
import os
import shutil
import tempfile
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import IO

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.backups.encryption import (
    BackupKeys,
    WrongKeyError,
    encrypt_for,
    is_encrypted,
    new_key,
    recipient_of,
)
from nomadpy.backups.s3 import Bucket, directory_of
from nomadpy.config.load import load
from nomadpy.config.model import Config
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.local import snapshot_keys
from nomadpy.local.snapshot_keys import SavingKey
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists
from nomadpy.state.persistence import archive, persist
from nomadpy.state.persistence.sharing import shareable
lazy from nomadpy.backups import recovery_file
lazy from nomadpy.backups.keys import state_keys

KEY_VARIABLE = "NOMADPY_BACKUP_KEY_FILE"
UPLOAD_S = 3600.0


class SnapshotSource:
    """A snapshot named on the command line. After `open`, `location` names the object that was selected."""

    def __init__(self, location: str, *, key_file: str = "", config_path: str = "") -> None:
        self.location = location
        self.is_encrypted = False
        self.cluster: Client | None = None
        """A running cluster whose keys may open it, if the token can read them."""
        self._key_file = key_file or os.environ.get(KEY_VARIABLE, "")
        self._config_path = config_path

    @cached_property
    def config(self) -> Config:
        """The server configuration, or the defaults. Raises CliError."""
        try:
            return load([self._config_path], {}) if self._config_path else Config()
        except NomadError as error:
            raise CliError(f"Error loading -config: {error.message}") from error

    @contextlib.contextmanager
    def open(self) -> Iterator[IO[bytes]]:
        """Yield the decrypted archive. Temporary copies have no name on disk. Raises CliError."""
        with contextlib.ExitStack() as stack:
            with self._reporting_errors():
                file = stack.enter_context(tempfile.TemporaryFile())
                self._copy_to(file)
                self.is_encrypted = is_encrypted(file)
                if self.is_encrypted:
                    encrypted, file = file, stack.enter_context(tempfile.TemporaryFile())
                    self._decrypt(encrypted, file)
                    file.seek(0)
                elif self.location.startswith("s3://") and self.location.endswith(".age"):
                    raise CliError(
                        f"Error reading {self.location}: it is not encrypted, so it was not saved by the snapshot agent."
                    )
            yield file

    def check(self, file: IO[bytes]) -> archive.Contents:
        """Verify and rewind what `open` yielded. The caller closes the result's state. Raises CliError."""
        with self._reporting_errors():
            contents = archive.read(file, SCHEMA)
            file.seek(0)
        return contents

    def read(self) -> archive.Contents:
        """Open and verify the snapshot. The caller closes the result's state. Raises CliError."""
        with self.open() as file:
            return self.check(file)

    @contextlib.contextmanager
    def _reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise CliError(f"Error reading {self.location}: {error.strerror or error}") from error
        except NomadError as error:
            raise CliError(f"Error reading {self.location}: {error.message}") from error

    def _decrypt(self, source: IO[bytes], target: IO[bytes]) -> None:
        if self._key_file:
            _given_keys(Path(self._key_file)).decrypt(source, target)
            return
        keys = snapshot_keys.saved_keys()
        if self.cluster is not None:
            with contextlib.suppress(CliError):
                status = snapshot_keys.read_status(self.cluster, stale=True)
                keys += (status.keys if status else None) or ()
        if configured := self.config.snapshot_agent.aws_storage.encryption_key_file:
            keys += BackupKeys(Path(configured)).keys
        if keys:
            with contextlib.suppress(WrongKeyError):
                BackupKeys(Path("this machine"), "\n".join(keys)).decrypt(source, target)
                return
        raise CliError(
            f"{self.location} is encrypted, and this machine does not have its key. Pass its key file or the recovery "
            "file with -backup-key. If its cluster is running, `nomadpy operator snapshot key` fetches the key."
        )

    def _copy_to(self, target: IO[bytes]) -> None:
        if not self.location.startswith("s3://"):
            with open(self.location, "rb") as file:
                shutil.copyfileobj(file, target)
            return
        name, _, key = self.location.removeprefix("s3://").partition("/")
        storage = self.config.snapshot_agent.aws_storage
        bucket = Bucket(msgspec.structs.replace(storage, s3_bucket=name))
        if not key or key.endswith("/"):
            key = self._newest(bucket, directory_of(key))
            self.location = bucket.url(key)
        bucket.download(key, target)

    def _newest(self, bucket: Bucket, directory: str) -> str:
        newest = {backup.cluster: backup.key for backup in bucket.backups(directory)}
        if not newest:
            raise CliError(f"No backups found in {self.location}. Check the prefix.")
        if len(newest) > 1:
            urls = "".join(f"\n  {bucket.url(key)}" for key in sorted(newest.values()))
            raise CliError(
                f"{self.location} holds backups of several clusters. Name one. The newest of each:{urls}"
            )
        return newest.popitem()[1]


def _given_keys(path: Path) -> BackupKeys:
    """Return the keys in a key file or a recovery file. Raises ConfigError."""
    try:
        is_json = b"{" in path.read_bytes()[:16] if path.is_file() else False
    except OSError:  # BackupKeys explains it.
        is_json = False
    return state_keys(recovery_file.read(path).keys, str(path)) if is_json else BackupKeys(path)


def save_snapshot(client: Client, path: Path, *, stale: bool = False) -> SavingKey:
    """Download and verify a snapshot, save it encrypted and atomically, and return its key. Raises CliError."""
    _check_is_new(path)
    key = snapshot_keys.key_for_saving(client, stale=stale)
    data = _download(client, key.key, stale=stale)
    with _saving(path):
        if not is_encrypted(io.BytesIO(data)):  # The server has an earlier version.
            encrypted = io.BytesIO()
            encrypt_for([recipient_of(key.key)], io.BytesIO(data), encrypted)
            data = encrypted.getvalue()
        _contents(data, key.key).state.close()
        replace_file(path, data, 0o600)
    return key


def save_redacted_snapshot(client: Client, path: Path, *, stale: bool = False) -> None:
    """Download a snapshot, and save it without its secrets. Raises CliError."""
    _check_is_new(path)
    key = new_key()
    data = _download(client, key, stale=stale)
    with _saving(path):
        contents = _contents(data, key)
    write_redacted(contents, path)


def write_redacted(contents: archive.Contents, path: Path) -> None:
    """Atomically write a copy that has no secrets, and is not encrypted. Closes `contents`. Raises CliError."""
    file = io.BytesIO()
    with _saving(path):
        archive.write(file, contents.meta, persist.write(shareable(archive.state_of(contents))))
        file.seek(0)
        archive.read(file, SCHEMA).state.close()
        replace_file(path, file.getvalue(), 0o600)


def _check_is_new(path: Path) -> None:
    if exists(path):
        raise CliError(f"{path} already exists. Choose another name.")


def _download(client: Client, key: str, *, stale: bool) -> bytes:
    query = {"stale": "true" if stale else None, "recipient": recipient_of(key)}
    response = client.raw("GET", "/v1/operator/snapshot", query=query)
    if response.status != 200:
        raise client.failed(response, "saving snapshot")
    digest = base64.b64encode(hashlib.sha256(response.body).digest()).decode()
    if response.headers.get("digest") != f"sha-256={digest}":
        raise CliError("The downloaded snapshot does not match its checksum. Try again.")
    return response.body


def _contents(data: bytes, key: str) -> archive.Contents:
    file = io.BytesIO(data)
    if not is_encrypted(file):
        return archive.read(file, SCHEMA)
    with tempfile.TemporaryFile() as plain:
        try:
            BackupKeys(Path("this machine"), key).decrypt(file, plain)
        except WrongKeyError as error:
            raise CliError(
                "The snapshot cannot be verified, because the agent is older than the servers. Use a server's address."
            ) from error
        plain.seek(0)
        return archive.read(plain, SCHEMA)


@contextlib.contextmanager
def _saving(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CliError(f"Error saving snapshot to {path}: {error.strerror or error}") from error
    except NomadError as error:
        raise CliError(f"Error saving snapshot to {path}: {error.message}") from error
