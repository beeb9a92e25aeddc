"""Save a snapshot on the user's machine, or open one from a file or an s3:// URL and decrypt it if necessary."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from functools import cached_property
from pathlib import Path
from typing import IO

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.backups.encryption import MAGIC, BackupKeys
from nomadpy.backups.s3 import Bucket, directory_of
from nomadpy.config.load import load
from nomadpy.config.model import Config
from nomadpy.runtime.errors import NomadError
from nomadpy.state.persistence import archive

KEY_VARIABLE = "NOMADPY_BACKUP_KEY_FILE"
UPLOAD_S = 3600.0


class SnapshotSource:
    """A snapshot named on the command line. After `open`, `location` names the object that was selected."""

    def __init__(self, location: str, *, key_file: str = "", config_path: str = "") -> None:
        self.location = location
        self.is_encrypted = False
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
                file.seek(0)
                self.is_encrypted = file.read(len(MAGIC)) == MAGIC
                file.seek(0)
                if self.is_encrypted:
                    encrypted, file = file, stack.enter_context(tempfile.TemporaryFile())
                    self._keys().decrypt(encrypted, file)
                    file.seek(0)
                elif self.location.startswith("s3://") and self.location.endswith(".age"):
                    raise CliError(
                        f"Error reading {self.location}: it is not encrypted, so it was not saved by the snapshot agent."
                    )
            yield file

    def check(self, file: IO[bytes]) -> archive.Contents:
        """Verify and rewind what `open` yielded. The caller closes the result's state. Raises CliError."""
        with self._reporting_errors():
            contents = archive.read(file)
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

    def _keys(self) -> BackupKeys:
        path = self._key_file or self.config.snapshot_agent.aws_storage.encryption_key_file
        if not path:
            raise CliError(f"{self.location} is encrypted. Pass its key file with -backup-key.")
        return BackupKeys(Path(path))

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


def save_snapshot(
    client: Client, path: Path, *, stale: bool = False, edit: Callable[[Path], None] | None = None
) -> None:
    """Download and verify a snapshot, and save it atomically. edit: changes the file first. Raises CliError."""
    if path.exists():
        raise CliError(f"{path} already exists. Choose another name.")
    query = {"stale": "true" if stale else None}
    response = client.raw("GET", "/v1/operator/snapshot", query=query)
    if response.status != 200:
        raise client.failed(response, "saving snapshot")
    digest = base64.b64encode(hashlib.sha256(response.body).digest()).decode()
    if response.headers.get("digest") != f"sha-256={digest}":
        raise CliError("The downloaded snapshot does not match its checksum. Try again.")
    temporary = path.with_name(f"{path.name}.{os.getpid()}.unverified")
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(response.body)
            file.flush()
            os.fsync(file.fileno())
        if edit:
            edit(temporary)
        with temporary.open("rb") as saved:
            SnapshotSource(str(temporary)).check(saved).state.close()
        temporary.rename(path)
    except OSError as error:
        raise CliError(f"Error saving snapshot to {path}: {error.strerror}") from error
    finally:
        temporary.unlink(missing_ok=True)
