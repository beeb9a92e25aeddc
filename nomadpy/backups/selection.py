"""Choose the backups that volumes are restored from. Every list of backups is oldest first. Pure."""

from collections.abc import Collection, Mapping, Sequence

from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.runtime.units import SECOND

_MAX_SETBACK_NS = 2 * 3600 * SECOND
"""How much of a volume's newer data a restore gives up in favor of a set."""


def preferred(backups: Sequence[VolumeBackup]) -> Sequence[VolumeBackup]:
    """Return the point-in-time copies, or all backups if there are none, as with those of earlier releases."""
    return [backup for backup in backups if backup.consistent] or backups


def choose_together(
    backups: Mapping[str, Sequence[VolumeBackup]], required: Collection[str] = ()
) -> dict[str, VolumeBackup]:
    """Return a backup for each volume of a service, from the newest capture that the most volumes share.

    backups: by volume ID. A volume without any is left out. required: the captures that other volumes were restored from.
    """
    remaining = {key: preferred(rows) for key, rows in backups.items() if rows}
    chosen: dict[str, VolumeBackup] = {}
    while remaining:
        captures: dict[str, dict[str, VolumeBackup]] = {}
        for key, rows in remaining.items():
            for backup in rows:
                # Of the backups that were captured alone, only the newest matters.
                captures.setdefault(backup.capture_id or key, {})[key] = backup
        *_, best = max(
            (name in required, len(shared), max(row.time for row in shared.values()), name)
            for name, shared in captures.items()
        )
        chosen |= captures[best]
        remaining = {key: rows for key, rows in remaining.items() if key not in chosen}
    return chosen


def choose_set(
    backups: Mapping[str, Sequence[VolumeBackup]], required: Collection[str] = ()
) -> dict[str, VolumeBackup]:
    """Return the newest set that has a backup of each of a stack's volumes, or nothing if there is no recent one.

    backups: by volume ID. required: the sets that its other volumes were restored from.
    """
    sets: dict[str, dict[str, VolumeBackup]] = {}
    for key, rows in backups.items():
        usable = preferred(rows)
        for backup in usable:
            if backup.set_id and usable[-1].time - backup.time <= _MAX_SETBACK_NS:
                sets.setdefault(backup.set_id, {})[key] = backup
    complete = (
        members
        for name, members in sets.items()
        if len(members) == len(backups) and {name}.issuperset(required)
    )
    return max(complete, key=lambda members: min(row.time for row in members.values()), default={})


def is_same_moment(backup: VolumeBackup, other: VolumeBackup) -> bool:
    """Whether two volumes' backups come from one capture."""
    return backup.capture_id == other.capture_id != ""


def why_skipped(newer: VolumeBackup) -> str:
    """Explain why an older backup was chosen instead of this one."""
    reason = (
        "does not match the other volumes that its jobs use"
        if newer.consistent
        else "is not a point-in-time copy"
    )
    return f"the newer backup {newer.id}, from {from_ns(newer.time)[:19]}Z, {reason}"


def inexact_warning(volume_name: str, backup: VolumeBackup) -> str:
    """Say where a restore of this backup may differ from the original, or return ""."""
    return (
        backup.inexact
        and f'restic may not restore these parts of volume "{volume_name}" exactly: {backup.inexact}'
    )
