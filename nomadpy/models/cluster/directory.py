"""What the servers exchange with `cluster plan` and `cluster apply`, and what they remember about a directory."""

from typing import Any

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call
from nomadpy.models.cluster.backups import BackupSchedule, Storage
from nomadpy.models.envelope import QueryOptions, WriteOptions

DIRECTORIES_FORMAT = 16
MAX_OBJECTS = 2000
"""The limit for one directory."""
NAME_PATTERN = r"[a-zA-Z0-9][\w.-]{0,63}"
HIDDEN = "<redacted>"
"""Stands for a secret. In a request, it means the stored value."""


class SettingSpec(Wire, frozen=True, kw_only=True):
    """One cluster-wide setting."""

    name: str = ""
    value: str = ""


class BackupSpec(Wire, frozen=True, kw_only=True):
    """The backup policy."""

    enabled: bool = True
    storage: Storage = Storage(url="")
    schedule: BackupSchedule = BackupSchedule()


class ItemsSpec(Wire, frozen=True, kw_only=True):
    """A variable, or the settings of a database."""

    items: dict[str, str] = msgspec.field(default_factory=dict)


class DeclaredObject(Wire, frozen=True, kw_only=True):
    """An object in the form of its own route. The name of one in a namespace is NAMESPACE/NAME."""

    kind: str = ""
    name: str = ""
    spec: dict[str, Any] = msgspec.field(default_factory=dict)

    def __repr__(self) -> str:
        """Omit the secrets."""
        return f"DeclaredObject({self.kind!r}, {self.name!r})"


class ClusterPlanRequest(Wire, frozen=True, kw_only=True):
    """The objects that a directory declares."""

    directory: str = ""
    objects: list[DeclaredObject] = msgspec.field(default_factory=list)


class CheckedObject(Wire, frozen=True, kw_only=True):
    """A declared object as the servers would store it, without its secrets."""

    spec: dict[str, Any] = msgspec.field(default_factory=dict)
    error: str = ""
    changed_secrets: list[str] = msgspec.field(default_factory=list)
    """The dotted paths of the secrets that differ from the stored ones."""


class StoredObject(Wire, frozen=True, kw_only=True):
    """An object in the cluster, without its secrets. A binding rule's name is its ID."""

    kind: str
    name: str
    spec: dict[str, Any]
    identity: str = ""
    """Distinguishes it from an earlier object with its name, if its kind allows that."""
    modify_index: int = 0
    """The `cas` parameter for a write."""
    keep_reason: str = ""
    """Why it must not be pruned. This is set only for what the directory created and no longer declares."""


class DirectoryRecord(Wire, frozen=True, kw_only=True):
    """What a directory has done. Objects are named KIND/NAME."""

    name: str = ""
    created: dict[str, str] = msgspec.field(default_factory=dict)
    """The identity of each object that it created. That is "" from just before the creation until it is confirmed."""
    declared: list[str] = msgspec.field(default_factory=list)
    """What it declared when it was last applied, which no other directory prunes."""
    rule_ids: dict[str, str] = msgspec.field(default_factory=dict)
    """The ID of each of its binding rules, which have no names of their own."""
    create_index: int = 0
    modify_index: int = 0


class ClusterPlanResponse(Wire, frozen=True, kw_only=True):
    """One consistent view of the cluster. `checked` is in the order of the request."""

    cluster_id: str = ""
    checked: list[CheckedObject] = msgspec.field(default_factory=list)
    stored: list[StoredObject] = msgspec.field(default_factory=list)
    """Every object, except for variables that are not declared."""
    records: list[DirectoryRecord] = msgspec.field(default_factory=list)
    settings_index: int = 0
    """The `cas` parameter for settings and the backup policy."""
    is_management: bool = False
    """Only such a caller's secrets are compared, because a comparison lets a caller test guesses."""


class ClusterPlanCall(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Directory.Plan."""

    request: ClusterPlanRequest
    options: QueryOptions = QueryOptions()


class DirectoryWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Directory.Record."""

    record: DirectoryRecord
    options: WriteOptions = WriteOptions()
