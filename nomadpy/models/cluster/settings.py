"""Settings that `cluster set` stores for all agents."""

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call
from nomadpy.models.cluster.backups import EarlierRepository, Storage
from nomadpy.models.envelope import QueryOptions, WriteOptions

APPLIED_ATTRIBUTE = "unique.cluster_settings.applied"
"""The index of the settings that a client uses, or LOCAL if its files override them."""
LOCAL = "local"
OBSERVABILITY_ATTRIBUTE = "unique.cluster_settings.ignored"
"""Why a client does not use some of the settings for the audit log, log shipping and tracing."""
RESTORE_HOLD = "restore.hold"
"""The index of the snapshot whose restore is unfinished. It can be unset, but not set."""
REHEARSAL = "restore.rehearsal"
"""Marks a copy of a cluster, permanently."""
BACKUPS_FENCED = "backup.fenced"
"""Holds a Fence as JSON."""


class Fence(Wire, frozen=True, kw_only=True):
    """Why the cluster must not change the backups, according to a marker in the bucket. The texts have no final period."""

    cause: str
    next_step: str

    @property
    def message(self) -> str:
        """Both texts."""
        return f"{self.cause}. {self.next_step}"


class StoredSetting(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One setting. A secret is in `sealed`, and its `value` is only for display."""

    name: str
    value: str
    sealed: Sealed | None = None


class ClusterSettings(Wire, frozen=True, kw_only=True):
    """The settings with secrets redacted, the reasons why agents do not use them, and the clients that have yet to fetch them."""

    settings: dict[str, str] = msgspec.field(default_factory=dict)
    warnings: list[str] = msgspec.field(default_factory=list)
    pending_nodes: list[str] = msgspec.field(default_factory=list)


class ClusterSettingsChange(Wire, frozen=True, kw_only=True):
    """`unset` has setting names or prefixes such as "acme". `force` allows a change that makes existing backups unreadable."""

    set: dict[str, str] = msgspec.field(default_factory=dict)
    unset: list[str] = msgspec.field(default_factory=list)
    force: bool = False

    def __repr__(self) -> str:
        """Omit the values."""
        return "ClusterSettingsChange(...)"


class SettingsWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.UpdateSettings."""

    change: ClusterSettingsChange
    options: WriteOptions = WriteOptions()


class ClientSettingsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.ClientSettings."""

    node_id: str
    secret_id: str
    options: QueryOptions = QueryOptions()


class ClientSettings(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The settings that apply to clients, decrypted. is_rehearsal: the backups are read-only, for that or another reason."""

    index: int = 0
    is_rehearsal: bool = False
    values: dict[str, str] = msgspec.field(default_factory=dict)
    earlier_repositories: list[EarlierRepository] = msgspec.field(default_factory=list)
    storage: Storage | None = None
    """The destination from `backup enable`, without its key. It replaces the other settings."""
    observability: dict[str, str] = msgspec.field(default_factory=dict)
    """The settings for the audit log, log shipping and tracing. Earlier versions would reject them in `values`."""

    def __repr__(self) -> str:
        """Omit the values."""
        return f"ClientSettings({self.index})"
