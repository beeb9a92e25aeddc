"""The cluster's backup policy: where backups go, when they run, and how they have fared. Times are Unix nanoseconds."""

from typing import Any, Literal

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from nomadpy.models.base import Duration, Wire, always
from nomadpy.runtime.units import SECOND

SIGNED_ACCESS_FORMAT = 16
"""From this log format on, every server signs nodes' requests, so nodes need no storage key."""
RELAY_PORT = 8011
RELAY_ENDPOINT = f"https://127.0.0.1:{RELAY_PORT}"
"""Where a database reaches the cluster's storage, inside its own network namespace."""
BUCKET_OUTAGE = "the bucket is not responding"
HIDDEN_ITEMS = "Your token cannot read"
"""How the warning starts if an overview is incomplete."""

ItemKey = tuple[str, str, str]
"""A kind, a namespace and an ID."""
Coverage = Literal["policy", "own", "excluded", "none"]


class Storage(Wire, frozen=True, kw_only=True):
    """An s3://BUCKET/PREFIX URL, and how to reach it. An empty `endpoint` means AWS."""

    url: str
    endpoint: str = ""
    region: str = ""
    access_key_id: str = ""
    secret_access_key: str = ""
    ca_pem: str = ""

    def __repr__(self) -> str:
        """Omit the credentials."""
        return f"Storage({self.url!r})"

    def without_key(self) -> Storage:
        """Return what a client may know."""
        return replace(self, access_key_id="", secret_access_key="")


class EncryptionKeys(Wire, frozen=True, kw_only=True):
    """state_key: an age identity. password: restic's. Neither depends on the root key or the CA, which are rotated.

    id: the suffix of their directories in the bucket, or "" for a cluster's first keys. earlier: those that they
    replaced, newest first, each without a list of its own.
    """

    state_key: str
    password: str
    id: str = ""
    earlier: list[EncryptionKeys] = always(list)

    def __repr__(self) -> str:
        """Omit the keys."""
        return "EncryptionKeys(...)"

    @property
    def current(self) -> EncryptionKeys:
        """The keys of new backups, without the earlier ones."""
        return replace(self, earlier=[])

    @property
    def generations(self) -> list[EncryptionKeys]:
        """The current keys, and then the earlier ones."""
        return [self.current, *self.earlier]

    def includes(self, other: EncryptionKeys) -> bool:
        """Whether these open every backup that `other` opens."""
        return all(keys in self.generations for keys in other.generations)


class RecoveryFile(Wire, frozen=True, kw_only=True):
    """Finds and decrypts a cluster's backups. The state snapshot holds the CA, the keyring and all other credentials.

    keyring_key: the contents of the `keyring "file"` key, if the user supplied it. inherited_settings: what a joining
    host gets, which snapshots omit. also_needed: one sentence for each secret that exists only on the hosts.
    is_unconfirmed: `backup rotate-keys` wrote the file, and has not finished.
    """

    version: int = 1
    cluster_id: str
    region: str = "global"
    storage: Storage
    keys: EncryptionKeys
    keyring_key: str = ""
    inherited_settings: dict[str, Any] = always(dict)
    also_needed: list[str] = always(list)
    is_unconfirmed: bool = False

    def __repr__(self) -> str:
        """Omit the keys."""
        return f"RecoveryFile({self.cluster_id!r})"


class Retention(Wire, frozen=True, kw_only=True):
    """For how many hours, days and weeks to keep the last backup of each."""

    hourly: int = 24
    daily: int = 14
    weekly: int = 8


class BackupSchedule(Wire, frozen=True, kw_only=True):
    """The disk budget is per test, and the download budget per `test_interval`. exclude: NAMESPACE/NAME patterns."""

    interval: Duration = 3600 * SECOND
    retention: Retention = Retention()
    test_interval: Duration = 7 * 86400 * SECOND
    test_disk_bytes: int = 10 << 30
    test_download_bytes: int = 20 << 30
    exclude: list[str] = always(list)


class ClusterBackupPolicy(Wire, frozen=True, kw_only=True):
    """The policy, without secrets. `run_time` and `test_time` are when backups and tests were last requested.

    start_time: when this destination and these keys were chosen. keys_id: see EncryptionKeys. stale_index: clients with
    settings up to this index have old credentials.
    """

    enabled: bool = False
    url: str = ""
    endpoint: str = ""
    schedule: BackupSchedule = BackupSchedule()
    start_time: int = 0
    run_time: int = 0
    test_time: int = 0
    stale_index: int = 0
    keys_id: str = ""


class BackupChange(Wire, frozen=True, kw_only=True):
    """Enables backups. Null keeps a setting. keys: from a recovery file, for a cluster that has none.

    force: allow another destination, or one that some hosts cannot reach. keeps_paused: change the settings, but do not
    turn on backups that are off.
    """

    storage: Storage | None = None
    schedule: BackupSchedule | None = None
    keys: EncryptionKeys | None = None
    force: bool = False
    keeps_paused: bool = False


class BackupsEnabled(Wire, frozen=True, kw_only=True):
    """hosts: those that wrote, read, listed and deleted an object at the destination."""

    hosts: list[str]
    warnings: list[str]


class LostServers(Wire, frozen=True, kw_only=True):
    """The IDs of servers that a quorum recovery left behind."""

    server_ids: list[str] = always(list)


class RestoreTest(Wire, frozen=True, kw_only=True):
    """The latest test restore. note: why it was skipped or partial. downloaded_bytes: in that test period.

    failures: consecutive ones. only_opened: the keys opened the backup, which exceeds the budget.
    """

    time: int = 0
    passed_time: int = 0
    error: str = ""
    note: str = ""
    failures: int = 0
    downloaded_bytes: int = 0
    only_opened: bool | UnsetType = UNSET


class BackupRecord(Wire, frozen=True, kw_only=True):
    """A row of the backup_records table. Volumes and images have their backup times in their own rows.

    contents: for the state, a digest of the other items that the snapshot knows of.
    """

    kind: str
    namespace: str
    id: str
    name: str
    backup_time: int = 0
    attempt_time: int = 0
    error: str = ""
    contents: str = ""
    test: RestoreTest = RestoreTest()


class BackupItem(Wire, frozen=True, kw_only=True):
    """Something that holds data. Kind is state, database, volume, images, registry-image, repository, static-volume, csi-volume or job-data.

    Coverage is "own" if it has a schedule or destination of its own. Status is ok, pending, untested, failing,
    unprotected or excluded, and Detail explains it. Error is about the backup, not the test.
    """

    kind: str
    namespace: str = ""
    id: str = ""
    name: str = ""
    coverage: Coverage = "policy"
    status: str = ""
    detail: str = ""
    backup_time: int = 0
    error: str = ""
    backup_pending: bool = False
    test: RestoreTest = RestoreTest()
    test_pending: bool = False

    @property
    def key(self) -> ItemKey:
        """The key of its record."""
        return self.kind, self.namespace, self.id

    @property
    def title(self) -> str:
        """Such as "volume default/data"."""
        return f"{self.kind} {'/'.join(filter(None, (self.namespace, self.name)))}".strip()

    @property
    def is_covered(self) -> bool:
        """Whether it is backed up on a schedule."""
        return self.coverage in ("policy", "own")


class BackupOverview(Wire, frozen=True, kw_only=True):
    """The policy, and everything that holds data. Paused is true in a rehearsal, and during a restore.

    Outage is set if a probe was requested, and the bucket did not respond.
    """

    cluster_id: str = ""
    paused: bool = False
    policy: ClusterBackupPolicy = ClusterBackupPolicy()
    items: list[BackupItem] = always(list)
    warnings: list[str] = always(list)
    outage: str = ""


class EarlierRepository(Wire, frozen=True, kw_only=True):
    """A restic or pgBackRest repository from before a key rotation."""

    url: str
    password: str

    def __repr__(self) -> str:
        """Omit the password."""
        return f"EarlierRepository({self.url!r})"


class DatabaseRepository(Wire, frozen=True, kw_only=True):
    """What a namespace's databases need to use the relay. `enabled`: whether the policy covers the named database.

    earlier: the repositories from before each key rotation, newest first.
    """

    enabled: bool
    url: str
    ca_pem: str
    passphrase: str
    retention_days: int
    earlier: list[EarlierRepository] = always(list)
    is_rehearsal: bool = False

    def __repr__(self) -> str:
        """Omit the passphrase."""
        return f"DatabaseRepository({self.url!r})"
