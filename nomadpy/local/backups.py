"""Enable and follow the cluster's backup policy, and save its recovery file on this machine. Everything raises CliError."""

import asyncio
import base64
import os
import re
import tempfile
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.views import view
from nomadpy.backups import layout, recovery_file
from nomadpy.backups.access import REQUEST_TIMEOUT_S, in_thread
from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backups import (
    BackupChange,
    BackupOverview,
    BackupsEnabled,
    EncryptionKeys,
    ItemKey,
    LostServers,
    RecoveryFile,
    Storage,
)
from nomadpy.pki.keyring import load_key_file
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.presence import exists

PATH = "/v1/backup"
_SHOWN_ITEMS = 4
_PROBE_INTERVAL_S = 10.0
_GUIDE = 'See "Protect the bucket" in the manual.'
_PROJECT_FILES = ("Dockerfile", "compose.yaml", "compose.yml", "docker-compose.yml")


def overview(client: Client, *, probe: bool = False) -> BackupOverview:
    """Return the policy, and everything that holds data. probe: also check that the bucket responds."""
    return view(
        BackupOverview,
        client.get(PATH, {"probe": probe or None}, doing="reading the backup status"),
    )


def configure(client: Client, change: BackupChange) -> BackupsEnabled:
    """Enable backups, or change their settings."""
    return view(
        BackupsEnabled, client.put(PATH, msgspec.to_builtins(change), doing="enabling backups")
    )


def replace_keys(client: Client, keys: EncryptionKeys) -> None:
    """Have the cluster encrypt new backups with these keys, which must already be in a recovery file."""
    client.put(f"{PATH}/keys", msgspec.to_builtins(keys), doing="replacing the backup keys")


def retire_servers(client: Client, server_ids: Sequence[str]) -> None:
    """Mark servers in the bucket, so that any cluster that has one of them stops writing backups."""
    body = msgspec.to_builtins(LostServers(server_ids=list(server_ids)))
    client.put(f"{PATH}/retired-servers", body, doing="marking the lost servers in the bucket")


def read_recovery(client: Client) -> RecoveryFile:
    """Return what the recovery file should contain now."""
    return view(
        RecoveryFile, client.get(f"{PATH}/recovery-file", doing="reading the recovery file")
    )


def versioning_warning(storage: Storage, *, may_write: bool = True) -> str:
    """Return warnings, one per line, unless the bucket keeps deleted objects safe from the key, and then expires them."""
    bucket, warnings = layout.open_bucket(storage), []

    def query(check: Callable[[], bool]) -> bool | None:
        try:
            return asyncio.run(in_thread(check, storage.url, REQUEST_TIMEOUT_S))
        except StorageError, OSError:
            return None

    risk = "Root on any server can get the access key and delete every backup"
    if (is_versioned := query(bucket.is_versioned)) is None:
        return (
            "This machine could not read the bucket's versioning status (s3:GetBucketVersioning). "
            f"{risk}, so make sure that versioning is on."
        )
    if not is_versioned:
        return f"The bucket's versioning is off. {risk}, so turn it on. {_GUIDE}"
    if not (expires := query(lambda: bucket.expires_versions(layout.directory(storage)))):
        finding = (
            "This machine could not read the bucket's lifecycle rules (s3:GetLifecycleConfiguration)"
            if expires is None
            else "No lifecycle rule expires the backups' old versions"
        )
        warnings.append(
            f"{finding}. Unless those expire, deleting old backups frees no space. {_GUIDE}"
        )
    key = layout.directory(storage, layout.CHECKS) + SystemEntropy().uuid()
    if may_write and (can_erase := query(lambda: bucket.can_delete_versions(key))) is not False:
        warnings.append(
            f"The access key {'can' if can_erase else 'may be able to'} delete old versions. "
            f"{risk} despite versioning, so deny it s3:DeleteObjectVersion. {_GUIDE}"
        )
    return "\n".join(warnings)


def storage_from(url: str, environment: Mapping[str, str], read: Callable[[str], str]) -> Storage:
    """Return the storage that the AWS environment variables describe. `read` returns a file's text."""

    def variable(*names: str) -> str:
        return next(filter(None, (environment.get(name, "").strip() for name in names)), "")

    if variable("AWS_SESSION_TOKEN"):
        raise CliError(
            "Backups need a key that does not expire. Set one, and unset AWS_SESSION_TOKEN."
        )
    endpoint, ca_file = (
        variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL").rstrip("/"),
        variable("AWS_CA_BUNDLE"),
    )
    # With AWS itself, the bundle is for this machine's proxy, which the hosts do not use.
    ca_text = read(ca_file) if ca_file and endpoint.startswith("https:") else ""
    certificates = re.findall(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", ca_text)
    if ca_text and not 0 < sum(map(len, certificates)) < 16000:
        raise CliError(
            "AWS_CA_BUNDLE must have only the endpoint's CA, as PEM. Unset it for a public CA."
        )
    storage = Storage(
        url=url.rstrip("/"),
        endpoint=endpoint,
        region=variable("AWS_REGION", "AWS_DEFAULT_REGION"),
        access_key_id=variable("AWS_ACCESS_KEY_ID"),
        secret_access_key=variable("AWS_SECRET_ACCESS_KEY"),
        ca_pem="\n".join(certificates),
    )
    if error := next(layout.storage_errors(storage), ""):
        raise CliError(f"Error: {error}.")
    return storage


def default_recovery_path(cluster_id: str) -> Path:
    """Return a path in the home directory, because the current one may be a repository or a build context."""
    return Path.home() / f"nomadpy-recovery-{cluster_id[:8]}.json"


class RecoveryTarget:
    """Where a recovery file will go. Creating this checks all that can be checked before the cluster changes."""

    def __init__(self, cluster_id: str, path: str = "", keyring_file: str = "") -> None:
        self.path = Path(path) if path else default_recovery_path(cluster_id)
        try:
            self.existing = recovery_file.read(self.path) if exists(self.path) else None
            key = load_key_file(Path(keyring_file)) if keyring_file else b""
            tempfile.TemporaryFile(dir=self.path.parent).close()
        except ConfigError as error:
            raise CliError(f"Error: {error.message}") from error
        except OSError as error:
            raise CliError(
                f"Cannot write {self.path}: {error.strerror}. Choose another file."
            ) from error
        if self.existing and self.existing.cluster_id != cluster_id:
            raise CliError(f"{self.path} is another cluster's recovery file. Choose another file.")
        self._keyring_key = base64.b64encode(key).decode() or (
            self.existing.keyring_key if self.existing else ""
        )

    @property
    def is_in_project(self) -> bool:
        """Whether the file is in a Git work tree, or next to the files of an application."""
        path = self.path.absolute()
        return any(os.path.exists(parent / ".git") for parent in path.parents) or any(
            os.path.exists(path.parent / name) for name in _PROJECT_FILES
        )

    def save(self, client: Client, recovery: RecoveryFile | None = None) -> RecoveryFile:
        """Write the file, by default with the cluster's keys. One that leads to another destination is kept under a new name."""
        recovery = recovery or read_recovery(client)
        if self._keyring_key:
            needed = [text for text in recovery.also_needed if 'keyring "file"' not in text]
            recovery = replace(recovery, keyring_key=self._keyring_key, also_needed=needed)
        try:
            if (old := self.existing) and (
                place := layout.restic_repository(old.storage)
            ) != layout.restic_repository(recovery.storage):
                kept = self.path.with_stem(f"{self.path.stem}-old-{zlib.crc32(place.encode()):08x}")
                recovery_file.write(kept, old)
                client.report(f"The recovery file for {old.storage.url} is now {kept}.")
            recovery_file.write(self.path, recovery)
        except ConfigError as error:
            raise CliError(
                f"Error: {error.message}. Then run: nomadpy backup recovery-file FILE"
            ) from error
        self.existing = recovery
        return recovery


def wait(client: Client, *, backups: bool, tests: bool) -> BackupOverview:
    """Report progress until each item that is due has had an attempt. The servers continue if this is interrupted."""
    reader, shown = RetryingReader(client, client.warn), ""
    done: set[tuple[str, ItemKey]] = set()
    clock, outage = SystemClock(), ""
    probed_s = clock.monotonic()
    for _ in poll():
        if clock.monotonic() > probed_s + _PROBE_INTERVAL_S:
            earlier, outage = outage, reader.retry(lambda: overview(client, probe=True)).outage
            probed_s = clock.monotonic()
            if outage != earlier:
                client.report(
                    f"==> Waiting: {outage}" if outage else "==> The bucket responds again"
                )
        current = reader.retry(lambda: overview(client))
        saving = [
            item
            for item in current.items
            if backups and item.backup_pending and ("backup", item.key) not in done
        ]
        testing = [
            item
            for item in current.items
            if tests and item.test_pending and ("test", item.key) not in done
        ]
        if not (waiting := saving or testing) or not current.policy.enabled or current.paused:
            break
        # On a short schedule, there may be no moment at which nothing is due.
        for item in current.items:
            # An error such as a restarting node can pass, and the backup is then pending again.
            if not (item.backup_pending or item.error) and (item.kind != "state" or not saving):
                done.add(("backup", item.key))
            if item.test.time >= current.policy.test_time:
                done.add(("test", item.key))
        names = ", ".join(item.title for item in waiting[:_SHOWN_ITEMS])
        more = f" and {len(waiting) - _SHOWN_ITEMS} more" if len(waiting) > _SHOWN_ITEMS else ""
        if (line := f"==> {'Backing up' if saving else 'Test-restoring'} {names}{more}") != shown:
            client.report(shown := line)
    return current
