"""Apply the cluster policy's hourly, daily and weekly retention to a volume's scheduled backups."""

from collections.abc import Sequence

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.backups.retention import DAY, kept
from nomadpy.models.cluster.backups import Retention
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.runtime import logs

log = logs.get(__name__)


def expired(backups: Sequence[VolumeBackup], retention: Retention, just_saved: str) -> list[str]:
    """Return the IDs to delete. A backup that is not a point-in-time copy never displaces one that is."""
    times = kept((backup.time for backup in backups), retention)
    times |= kept((backup.time for backup in backups if backup.consistent), retention)
    return [backup.id for backup in backups if backup.time not in times and backup.id != just_saved]


async def expire(
    repository: Repository, volume_id: str, retention: Retention, just_saved: str
) -> None:
    """Space is reclaimed once a day, because that locks the namespace's repository and rewrites part of it."""
    try:
        backups = [
            backup
            for backup in await repository.backups()
            if (backup.volume_id, backup.reason) == (volume_id, "scheduled")
        ]
        misdated = repository.misdated()
        backups = [backup for backup in backups if backup.id not in misdated]
        backup_ids = expired(backups, retention, just_saved)
        if len({backup.time // DAY for backup in backups[-2:]}) == 1:
            await repository.forget(backup_ids)
        elif backup_ids:
            await repository.delete(backup_ids)
        else:
            await repository.prune()
    except BackupError as error:
        # The next backup deletes them.
        log.warning("failed to delete old backups", volume_id=volume_id, error=str(error))
