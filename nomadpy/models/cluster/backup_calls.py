"""Requests about the cluster's backup policy."""

from __future__ import annotations

from typing import Literal

import msgspec

from nomadpy.models.calls.base import Call
from nomadpy.models.cluster.backups import BackupChange, EncryptionKeys, LostServers, Storage
from nomadpy.models.envelope import QueryOptions, WriteOptions


class BackupWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Backup.Enable."""

    change: BackupChange
    options: WriteOptions = WriteOptions()


class KeysWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Backup.ReplaceKeys."""

    keys: EncryptionKeys
    options: WriteOptions = WriteOptions()


class LostServersWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Backup.RetireServers."""

    lost: LostServers
    options: WriteOptions = WriteOptions()


class StorageCheck(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Test a host's access to the storage, with an object named `id`."""

    id: str
    storage: Storage
    node_id: str = ""


class BackupTask(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientBackup.Run: start a task, or with the same `id`, wait for it again.

    The first three kinds are test restores, within the two budgets. The others run in the database's `alloc_id`.
    """

    id: str
    node_id: str
    kind: Literal[
        "volume", "images", "repository", "database", "database-backup", "database-status"
    ]
    namespace: str = ""
    name: str = ""
    volume_id: str = ""
    alloc_id: str = ""
    disk_bytes: int = 0
    download_bytes: int = 0


class MemberReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a database member's status file that concerns backups."""

    role: str = ""
    problems: dict[str, str] = msgspec.field(default_factory=dict)
    last_backup_s: int = 0
    backup_revision: str = ""


class TaskResult(Call, frozen=True, kw_only=True, omit_defaults=True):
    """`note` explains why a test was skipped, or if it `passed`, why it was partial.

    only_opened: the keys opened the backup, which then turned out to exceed the budget.
    """

    busy: bool = False
    passed: bool = False
    error: str = ""
    note: str = ""
    downloaded_bytes: int = 0
    member: MemberReport | None = None
    only_opened: bool = False


class RelayRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Backup.RelayGrant."""

    node_id: str
    secret_id: str
    namespace: str
    options: QueryOptions = QueryOptions()


class RelayGrant(Call, frozen=True, kw_only=True, omit_defaults=True):
    """repositories: a regular expression for the key prefixes that the namespace owns. tls_pem: a certificate and its key."""

    storage: Storage
    repositories: str
    tls_pem: str
    read_only: bool = False

    def __repr__(self) -> str:
        """Omit the secrets."""
        return f"RelayGrant({self.repositories!r})"
