"""Where the snapshot agent stores backups: a local directory, or an S3-compatible bucket."""

import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, Protocol

from nomadpy.backups.access import in_thread
from nomadpy.backups.encryption import BackupKeys
from nomadpy.backups.s3 import (
    CLUSTER_DIGITS,
    Bucket,
    StoredBackup,
    backup_name,
    directory_of,
)
from nomadpy.config.blocks import AwsStorage
from nomadpy.runtime import logs
from nomadpy.server.cluster.snapshots.files import SnapshotFolder
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import archive, persist

log = logs.get(__name__)

Recipients = Callable[[Snapshot], list[str]]

S3_DEADLINE_S = 1800.0
"""For one operation with its retries. Socket timeouts do not cover a service that trickles its response."""


class Saved(NamedTuple):
    """A stored backup. location: its path or URL."""

    saved_ms: int
    location: str


class Destination(Protocol):
    """A backup destination. Methods raise OSError and NomadError."""

    name: str

    async def newest(self, cluster_id: str) -> Saved | None:
        """Return the newest backup, if there is one."""
        ...

    async def write(self, cluster_id: str, meta: archive.Meta, now_ns: int, state: Snapshot) -> str:
        """Store a verified backup, or nothing. Return its location."""
        ...

    async def prune(self, cluster_id: str, retain: int, just_saved: str) -> int:
        """Delete all but the newest `retain` backups and return how many. `just_saved` stays even if the clock is behind."""
        ...


class LocalDestination:
    """A directory on this server.

    Until the cluster has a key, its snapshots are as readable as the Raft log on the same host. The alternative is to have none.
    """

    def __init__(
        self, path: str, prefix: str, run_blocking: RunBlocking, recipients: Recipients
    ) -> None:
        self._recipients = recipients
        self.name = path
        self._directory = SnapshotFolder(path, prefix)
        self._run_blocking = run_blocking

    async def newest(self, _cluster_id: str) -> Saved | None:
        """See Destination."""
        newest = await self._run_blocking(self._directory.newest)
        return None if newest is None else Saved(newest[0], str(newest[1]))

    async def write(
        self, _cluster_id: str, meta: archive.Meta, now_ns: int, state: Snapshot
    ) -> str:
        """See Destination."""
        if not (recipients := self._recipients(state)):
            log.warning(
                "scheduled snapshots are not encrypted; run `nomadpy operator snapshot key FILE`",
                path=self.name,
            )
        chunks = persist.write(state)
        return str(
            await self._run_blocking(
                self._directory.write, meta, now_ns, chunks, state.schema, recipients
            )
        )

    async def prune(self, _cluster_id: str, retain: int, just_saved: str) -> int:
        """See Destination."""
        return len(await self._run_blocking(self._directory.keep, retain, Path(just_saved).name))


class S3Destination:
    """A directory in a bucket. Only this cluster's backups count, and no other object is ever deleted."""

    def __init__(
        self, settings: AwsStorage, prefix: str, *, keys: BackupKeys | None = None, ca_pem: str = ""
    ) -> None:
        """`keys` and `ca_pem` stand in for the files that `settings` names."""
        self._keys = keys
        self._bucket = Bucket(settings, ca_pem)
        self._directory = directory_of(settings.s3_key_prefix)
        self._key_file = Path(settings.encryption_key_file)
        self._prefix = prefix
        self.name = self._bucket.url(self._directory)

    async def newest(self, cluster_id: str) -> Saved | None:
        """See Destination."""
        backups = await self._in_thread(lambda: self._cluster_backups(cluster_id))
        return Saved(backups[-1].saved_ms, self._bucket.url(backups[-1].key)) if backups else None

    async def write(self, cluster_id: str, meta: archive.Meta, now_ns: int, state: Snapshot) -> str:
        """See Destination."""
        key = self._directory + backup_name(self._prefix, now_ns, meta.index, cluster_id)

        def upload() -> None:
            keys = self._keys or BackupKeys(self._key_file)
            with tempfile.TemporaryFile() as plain, tempfile.TemporaryFile() as encrypted:
                archive.write(plain, meta, persist.write(state))
                plain.seek(0)
                archive.read(plain, state.schema, lambda: state).state.close()
                plain.seek(0)
                keys.encrypt(plain, encrypted)
                # The library ignores a failed last write, as on a full disk.
                encrypted.seek(0)
                plain.seek(0)
                keys.decrypt(encrypted, plain)
                self._bucket.upload(key, encrypted)

        await self._in_thread(upload)
        return self._bucket.url(key)

    async def prune(self, cluster_id: str, retain: int, just_saved: str) -> int:
        """See Destination."""

        def delete() -> int:
            others = [
                b.key
                for b in self._cluster_backups(cluster_id)
                if self._bucket.url(b.key) != just_saved
            ]
            expired = others[: max(0, len(others) - (retain - 1))]
            self._bucket.delete(expired)
            return len(expired)

        return await self._in_thread(delete)

    def _cluster_backups(self, cluster_id: str) -> list[StoredBackup]:
        owner = (self._prefix, cluster_id[:CLUSTER_DIGITS])
        return [b for b in self._bucket.backups(self._directory) if (b.prefix, b.cluster) == owner]

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await in_thread(work, self.name, S3_DEADLINE_S)
