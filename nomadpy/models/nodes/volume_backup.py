"""Backups of host volumes, and the operations that back up, restore and move them."""

from __future__ import annotations

from typing import Literal

from nomadpy.models.base import Wire

BACKUP_FORMAT = 10
RESTIC_ATTRIBUTE = "volume_backups.restic.version"
"""The node attribute that is set if the node can back up volumes."""
DEFAULT_KEEP = 7
MAX_KEEP = 1000
MAX_MANUAL = 100

Step = Literal["", "backup", "create", "stop", "final-backup", "restore", "cleanup"]
Reason = Literal["manual", "scheduled", "move"]


class BackupPolicy(Wire, frozen=True, kw_only=True):
    """A cron schedule, and how many of its backups to keep."""

    schedule: str = ""
    time_zone: str = "UTC"
    keep: int = DEFAULT_KEEP


class VolumeOperation(Wire, frozen=True, kw_only=True):
    """A volume's current or last operation. It has finished when `step` is empty, and failed if it has an `error`.

    `node_id` is the other node of a move: the target, and after the switch, the source. `waiting` says why the step is not
    progressing. Times are Unix nanoseconds.
    """

    id: str
    kind: Literal["backup", "restore", "move"]
    step: Step
    scheduled: bool = False
    backup_id: str = ""
    node_id: str = ""
    waiting: str = ""
    error: str = ""
    start_time: int = 0
    end_time: int = 0

    @property
    def needs_volume_unused(self) -> bool:
        """Whether no allocation may start using the volume."""
        return self.step in ("stop", "final-backup", "restore")


class VolumeBackup(Wire, frozen=True, kw_only=True):
    """A restic snapshot of a volume. `time` is in Unix nanoseconds."""

    id: str
    time: int
    volume_id: str
    reason: str
