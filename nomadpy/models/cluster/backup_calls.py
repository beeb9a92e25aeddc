"""Requests about the cluster's backup policy."""

from typing import Literal

import msgspec

from nomadpy.models.access.variable import Sealed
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


class SignedRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """One S3 request, which the storage accepts for about 15 minutes."""

    method: str
    url: str
    headers: dict[str, str]

    def __repr__(self) -> str:
        """Omit the signature."""
        return f"SignedRequest({self.method} {self.url})"


class StorageCheck(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Test a host's access to the storage, with an object named `id`. A node sends `signed`, and needs no key."""

    id: str
    storage: Storage
    node_id: str = ""
    signed: list[SignedRequest] = msgspec.field(default_factory=list)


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
    """repositories: a regular expression for the key prefixes that the namespace owns. tls_pem: a certificate and its key.

    `storage` has its key only until an upgrade from 0.5 is complete.
    """

    storage: Storage
    repositories: str
    tls_pem: str
    read_only: bool = False

    def __repr__(self) -> str:
        """Omit the secrets."""
        return f"RelayGrant({self.repositories!r})"


class DatabaseRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Backup.AuthorizeDatabase: one of pgBackRest's S3 requests, or with `deleted`, the keys that it wants deleted."""

    node_id: str = ""
    secret_id: str = ""
    namespace: str
    stanza: str
    method: str
    key: str = ""
    query: dict[str, str] = msgspec.field(default_factory=dict)
    headers: dict[str, str] = msgspec.field(default_factory=dict)
    deleted: list[str] = msgspec.field(default_factory=list)
    allow_stale: bool = False


class ListingTicket(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Lets a node list the backups of the volumes with one name, until a time in Unix nanoseconds."""

    node_id: str
    namespace: str
    volume: str
    may_delete: bool = False
    expiry_time: int


class RepositoryName(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The backups of the volumes with one name, or without a `volume`, of the namespace's images."""

    namespace: str
    volume: str = ""
    ticket: Sealed | None = None
    """An encrypted ListingTicket."""


class RepositoryRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Backup.OpenRepository, and with the fields after `repository`, Backup.AuthorizeRepository."""

    node_id: str = ""
    secret_id: str = ""
    repository: RepositoryName
    location: str = ""
    """The `url` of a RepositoryLocation."""
    method: str = ""
    """GET, HEAD, PUT, DELETE or LIST."""
    kind: str = ""
    """One of restic's directories, or "config"."""
    name: str = ""
    headers: dict[str, str] = msgspec.field(default_factory=dict)
    continuation: str = ""
    """S3's token for the next page of a listing."""


class RepositoryLocation(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A restic repository in the cluster's storage."""

    url: str
    password: str
    is_writable: bool = False

    def __repr__(self) -> str:
        """Omit the password."""
        return f"RepositoryLocation({self.url!r})"


class RepositoryLocations(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The repository for new backups, followed by those with earlier ones."""

    locations: list[RepositoryLocation]


class Authorization(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The request for the node to send, or None if the server has carried it out."""

    signed: SignedRequest | None = None
