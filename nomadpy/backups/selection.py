"""Choose the backups that volumes are restored from. Every list of backups is oldest first. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.volume_backup import VolumeBackup


def preferred(backups: Sequence[VolumeBackup]) -> Sequence[VolumeBackup]:
    """Return the point-in-time copies, or all backups if there are none, as with those of earlier releases."""
    return [backup for backup in backups if backup.consistent] or backups


def why_skipped(newer: VolumeBackup) -> str:
    """Explain why an older backup was chosen instead of this one."""
    return f"the newer backup {newer.id}, from {from_ns(newer.time)[:19]}Z, is not a point-in-time copy"
