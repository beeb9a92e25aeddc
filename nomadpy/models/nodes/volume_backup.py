"""Backups of host volumes, and the operations that back up, restore and move them."""

import contextlib
from typing import Literal

import msgspec

from nomadpy.models.base import Wire, always
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_replica import ReplicaGeneration

_COPY_PREFIX = "unique.host_volume.copy."
COPY_ATTRIBUTE = _COPY_PREFIX + "{}"
"""The node attribute that holds a VolumeCopy as JSON."""
UNAVAILABLE_ATTRIBUTE = "unique.host_volume.unavailable"
"""The node attribute that lists the IDs of the volumes that a node has a record of, but cannot offer."""
RESTIC_ATTRIBUTE = "volume_backups.restic.version"
"""The node attribute that is set if the node can back up volumes."""
DEFAULT_KEEP = 7
MAX_KEEP = 1000
MAX_MANUAL = 100
OVERWRITTEN, ABANDONED = "overwritten", "abandoned"
EXPIRING_REASONS = ("deleted", OVERWRITTEN, ABANDONED)
"""The reasons of the copies that a node erases after a day."""
COPY_SOURCE = "copy:"
"""Starts the `backup_id` of a restore from a set-aside copy. A prefix of the copy's ID follows, or nothing for the newest."""
COPY_RESTORE_FORMAT = 16

Step = Literal["", "backup", "create", "stop", "final-backup", "restore", "cleanup"]
Reason = Literal["manual", "scheduled", "move"]


class BackupPolicy(Wire, frozen=True, kw_only=True):
    """A cron schedule, and how many of its backups to keep."""

    schedule: str = ""
    time_zone: str = "UTC"
    keep: int = DEFAULT_KEEP


class VolumeOperation(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A volume's current or last operation. It has finished when `step` is empty, and failed if it has an `error`.

    `node_id` is the other node of a move or recovery: the target, and after the switch, the source. `waiting` says why the step is not
    progressing. Times are Unix nanoseconds.

    An operation with `volume_ids` relocates those volumes together, through a replica instead of the backup repository.
    `generation` is what becomes this volume's contents. `automatic` marks a failover.
    """

    id: str
    kind: Literal["backup", "restore", "move", "recover"]
    step: Step
    scheduled: bool = always(bool)
    backup_id: str = always(str)
    node_id: str = always(str)
    waiting: str = always(str)
    error: str = always(str)
    start_time: int = always(int)
    end_time: int = always(int)
    volume_ids: tuple[str, ...] = ()
    generation: ReplicaGeneration | None = None
    automatic: bool = False

    @property
    def needs_volume_unused(self) -> bool:
        """Whether no allocation may start using the volume."""
        return self.step in ("stop", "final-backup", "restore") or self.is_recovering

    @property
    def is_recovering(self) -> bool:
        """Whether this is a recovery that has neither failed nor switched the volume's node."""
        return self.kind == "recover" and self.step in ("create", "restore")


class VolumeBackup(Wire, frozen=True, kw_only=True):
    """A restic snapshot of a volume. `time` is in Unix nanoseconds. `consistent`: it is known to be a point-in-time copy.

    Backups of several volumes that were captured together have the same `capture_id`. Those of a stack that were captured in
    dependency order have the same `set_id`. `inexact` counts the unusual files that restic may not restore exactly.
    """

    id: str
    time: int
    volume_id: str
    reason: str
    consistent: bool = False
    capture_id: str = ""
    set_id: str = ""
    inexact: str = ""


class VolumePlan(Wire, frozen=True, kw_only=True):
    """What a move or recovery would do. `writer_risk` explains why a recovery needs `force`, if it does.

    A recovery uses `replica` if it is set, and `backup` otherwise. `loss` is a sentence on what it discards. The
    volumes in `volume_ids` relocate together, without the backup repository.
    """

    node_id: str
    node_name: str
    jobs: list[str]
    warnings: list[str]
    backup: VolumeBackup | None = None
    writer_risk: str = ""
    replica: ReplicaGeneration | None = None
    loss: str = ""
    volume_ids: tuple[str, ...] = ()
    volume_names: tuple[str, ...] = ()


class VolumeCopy(Wire, frozen=True, kw_only=True):
    """A volume's data that a node set aside at `time`, in Unix nanoseconds.

    `reason` is "replaced" if the volume is on another node, "unregistered" if the servers have no record of it, "deleted" if it is kept
    for a day after its deletion, or "overwritten" if it is kept for a day after a restore replaced it. An "abandoned" copy is
    an ephemeral disk that no replacement took over, and has its allocation's ID.
    """

    id: str
    volume_id: str
    name: str
    namespace: str
    plugin_id: str
    reason: str
    time: int
    host_path: str = ""
    node_id: str = ""
    node_name: str = ""


def copies_on(node: Node) -> list[VolumeCopy]:
    """Return the copies that a node reports."""
    copies = []
    for name, text in (node.attributes or {}).items():
        if _COPY_PREFIX in name:
            with contextlib.suppress(msgspec.DecodeError):
                copy = msgspec.json.decode(text, type=VolumeCopy)
                copies.append(msgspec.structs.replace(copy, node_id=node.id, node_name=node.name))
    return copies


def held_volume_ids(node: Node) -> set[str]:
    """Return the IDs of the dynamic volumes that a node considers its own."""
    offered = {volume.id for volume in (node.host_volumes or {}).values() if volume.id}
    return offered.union((node.attributes or {}).get(UNAVAILABLE_ATTRIBUTE, "").split())
