"""Requests between the servers and a node about its volumes' backups."""

from typing import Literal

from nomadpy.models.access.variable import Sealed
from nomadpy.models.calls.base import Call
from nomadpy.models.cluster.backups import Retention
from nomadpy.models.nodes.volume_backup import Reason, VolumeBackup

REPOSITORY_LEASE_S = 30.0


class RepositoryLockRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """HostVolume.LockRepository. `holder` is a random ID for one use of the lock."""

    node_id: str
    secret_id: str
    repository: str
    holder: str
    action: Literal["acquire", "renew", "release"] = "acquire"


class RepositoryLockReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Whether the caller holds the lock for the next REPOSITORY_LEASE_S."""

    held: bool = False


class VolumeTask(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Run: start a backup or restore, or with the same `id`, wait for it again or cancel it.

    keep: how many backups with this reason to retain, or 0 for all. retention: replaces `keep`.
    unused: wait until no allocation uses the volume.
    companions: the IDs of other volumes to capture at the same moment. Backups with one `capture_id` share that capture,
    if they are requested within 5 minutes of it.
    set_id: label the backup with this, and reply as soon as it is captured. is_urgent: capture it before waiting for other uploads.
    """

    id: str
    node_id: str
    volume_id: str
    kind: Literal["backup", "restore", "cancel"]
    reason: Reason = "manual"
    keep: int = 0
    retention: Retention | None = None
    unused: bool = False
    backup_id: str = ""
    companions: list[str] = []
    capture_id: str = ""
    set_id: str = ""
    is_urgent: bool = False


class VolumeTaskReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """`incomplete` means that a restore has replaced only part of the volume's files.

    `inconsistent` explains why a backup that was stored is not a point-in-time copy. `waiting`: why the task is not progressing.
    """

    done: bool = False
    backup_id: str = ""
    error: str = ""
    incomplete: bool = False
    inconsistent: str = ""
    captured: bool = False
    waiting: str = ""


class VolumeBackupsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Backups: list the backups of all volumes with this one's name, after deleting `delete` if it is set.

    With `namespace` and `name`, the node does not need to have the volume.
    """

    node_id: str
    volume_id: str
    delete: str = ""
    namespace: str = ""
    name: str = ""
    ticket: Sealed | None = None
    """Gives the node access to them in the cluster's storage."""


class VolumeBackupsReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The backups, oldest first."""

    backups: list[VolumeBackup] = []


class VolumeCopyRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Copy: set the volume `id` aside, or reinstate or delete the copy `id`. Idempotent.

    time: when the leader decided, in Unix nanoseconds. A volume that has moved to the node since then is not set aside.
    undelete: move the data of the volume `deleted_id` into the empty volume `id`, unless it was deleted before `time`.
    """

    node_id: str
    id: str
    action: Literal["set-aside", "reinstate", "delete", "undelete"]
    reason: str = ""
    time: int = 0
    may_share_name: bool = False
    deleted_id: str = ""
