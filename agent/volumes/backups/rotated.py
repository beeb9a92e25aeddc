"""Present the current repository and those from before key rotations or from before 0.6 as one.

New backups go to the current repository. The earlier ones are only restored from and expired.
"""

import contextlib
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import LOCK_WAIT_S, Lock, Repository
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.cluster.backups import EarlierRepository
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.clock_jumps import is_future

log = logs.get(__name__)

_EXPIRY_LOCK_WAIT_S = 10.0


class RotatedRepository(Repository):
    """A backup must be listed before it is restored or deleted, because the listing finds its repository."""

    def __init__(
        self,
        block: VolumeBackupsBlock,
        cache_dir: Path,
        namespace: str,
        name: str,
        lock: Lock = contextlib.nullcontext,
        *,
        earlier: Mapping[str, VolumeBackupsBlock],
    ) -> None:
        """earlier: by the location that errors name."""
        super().__init__(block, cache_dir, namespace, name, lock)
        self._earlier = {
            location: Repository(former, cache_dir, namespace, name, lock)
            for location, former in earlier.items()
        }
        self._homes: dict[str, Repository] = {}
        self._postdated: set[str] = set()

    async def backups(self) -> list[VolumeBackup]:
        """See Repository."""
        return self._merged(await super().backups(), await self._earlier_backups())

    async def ensure(self) -> list[VolumeBackup]:
        """See Repository. A damaged earlier repository must not prevent new backups."""
        own = await super().ensure()
        try:
            return self._merged(own, await self._earlier_backups())
        except BackupError as error:
            log.warning("failed to list backups with earlier keys", error=error.message)
            return own

    def has_earlier_keys(self, backup_id: str) -> bool:
        """See Repository."""
        return backup_id in self._homes

    def misdated(self) -> set[str]:
        """See Repository."""
        earlier = (repository.misdated() for repository in self._earlier.values())
        return super().misdated().union(self._postdated, *earlier)

    async def restore(self, backup_id: str, target: Path) -> None:
        """See Repository."""
        if home := self._homes.get(backup_id):
            await home.restore(backup_id, target)
        else:
            await super().restore(backup_id, target)

    async def delete(self, backup_ids: list[str], *, wait_s: float = LOCK_WAIT_S) -> None:
        """See Repository."""
        await super().delete(self._own(backup_ids), wait_s=wait_s)
        await self._delete_earlier(backup_ids, wait_s)

    async def forget(self, backup_ids: list[str]) -> None:
        """See Repository. An earlier repository is pruned immediately, because nothing else would prune it."""
        await super().forget(self._own(backup_ids))
        await self._delete_earlier(backup_ids, _EXPIRY_LOCK_WAIT_S)

    def _own(self, backup_ids: list[str]) -> list[str]:
        return [backup_id for backup_id in backup_ids if backup_id not in self._homes]

    async def _delete_earlier(self, backup_ids: list[str], wait_s: float) -> None:
        """A repository that has other nodes' backups is read-only, so nothing in it expires."""
        for repository in self._earlier.values():
            stored = [each for each in backup_ids if self._homes.get(each) is repository]
            if repository.is_writable:
                await repository.delete(stored, wait_s=wait_s)

    async def _earlier_backups(self) -> list[VolumeBackup]:
        backups: list[VolumeBackup] = []
        for location, repository in self._earlier.items():
            repository.outage_wait_s = self.outage_wait_s
            try:
                listed = await repository.backups()
            except BackupError as error:
                raise BackupError(
                    f"cannot read the earlier backups in {location}: {error.message}. "
                    "If that directory is damaged, repair it, or move it elsewhere to go on without it"
                ) from None
            self._homes |= {backup.id: repository for backup in listed}
            backups += listed
        return backups

    def _merged(self, own: list[VolumeBackup], earlier: list[VolumeBackup]) -> list[VolumeBackup]:
        """An earlier backup from a clock that was ahead must not pass for the newest."""
        if not earlier:
            return own
        self._postdated = {row.id for row in earlier if own and is_future(row.time, own[-1].time)}
        earlier = [
            replace(row, time=own[0].time - 1) if row.id in self._postdated else row
            for row in earlier
        ]
        return sorted([*earlier, *own], key=lambda backup: backup.time)


def block_for(block: VolumeBackupsBlock, former: EarlierRepository) -> VolumeBackupsBlock:
    """Return the settings for an earlier repository in the same storage."""
    environment = {**block.environment, "RESTIC_PASSWORD": former.password}
    return replace(block, repository=former.url, environment=environment)
