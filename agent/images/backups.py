"""Back up pushed images next to the volume backups, and restore those that no node has.

Each namespace has its own restic repository, with one snapshot per image. The leader renews the snapshots of existing images, so
an old one belongs to an image that was deleted.
"""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from nomadpy.agent.images.blobs import RESERVED_BYTES, BlobStore
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.models.calls.images import ImageBackupRequest, SyncResult
from nomadpy.models.images import BACKUP_RENEWAL_NS, CHUNK_BYTES, Image, ImageKey
from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_RETENTION_NS = BACKUP_RENEWAL_NS + 30 * 86400 * 10**9
_REPLY_WAIT_S = 10.0


class ImageBackups:
    """Runs one backup and one restore at a time. Callers repeat a request while its result is `busy`."""

    def __init__(
        self,
        blobs: BlobStore,
        group: asyncio.TaskGroup,
        repository: Callable[[str], Awaitable[Repository]],
    ) -> None:
        """repository: returns a namespace's image repository."""
        self._blobs = blobs
        self._group = group
        self._repository = repository
        self._locks = {"backup": asyncio.Lock(), "restore": asyncio.Lock()}
        self._tasks: dict[tuple[str, ImageKey], asyncio.Task[SyncResult]] = {}

    async def back_up(self, request: ImageBackupRequest) -> SyncResult:
        """Back up an image that this node has."""
        return await self._poll("backup", request.image, partial(self._back_up, request))

    async def restore(self, image: Image) -> SyncResult:
        """Add an image's blobs to the store, which verifies their digests."""
        return await self._poll("restore", image, partial(self._restore, image))

    async def _poll(
        self, kind: str, image: Image, work: Callable[[Path], Awaitable[None]]
    ) -> SyncResult:
        key = (kind, image.key)
        if (task := self._tasks.get(key)) is None:
            task = self._group.create_task(self._run(kind, work), name=f"image {kind}")
            self._tasks[key] = task
            task.add_done_callback(lambda _: self._tasks.pop(key))
        await asyncio.wait([task], timeout=_REPLY_WAIT_S)
        return task.result() if task.done() and not task.cancelled() else SyncResult(busy=True)

    async def _run(self, kind: str, work: Callable[[Path], Awaitable[None]]) -> SyncResult:
        staging = self._blobs.root.with_name(f"{self._blobs.root.name}-{kind}")
        async with self._locks[kind]:
            try:
                await asyncio.to_thread(shutil.rmtree, staging, ignore_errors=True)
                await asyncio.to_thread(staging.mkdir, 0o700)
                await work(staging)
            except (NomadError, OSError) as error:
                return SyncResult(problem=f"the image's {kind} failed: {without_errno(error)}")
            finally:
                await asyncio.to_thread(shutil.rmtree, staging, ignore_errors=True)
        return SyncResult()

    async def _back_up(self, request: ImageBackupRequest, staging: Path) -> None:
        image, directory = request.image, staging / "blobs"
        repository = await self._repository(image.namespace)
        earlier = await repository.ensure()
        misdated = repository.misdated()
        await asyncio.to_thread(directory.mkdir)
        for blob in dict.fromkeys(image.blobs):
            # Reading verifies the blob, so a damaged one never replaces a good backup.
            async for _ in self._blobs.read(image.namespace, blob):
                pass
            source = self._blobs.path(image.namespace, blob.digest)
            await asyncio.to_thread(_link, source, directory / source.name)
        await repository.back_up(str(directory), image.digest, "image")
        expired = [
            backup.id
            for backup in earlier
            if (backup.volume_id == image.digest and not repository.has_earlier_keys(backup.id))
            or (
                (backup.volume_id == image.digest or backup.volume_id not in request.existing)
                and not request.is_time_doubtful
                and backup.id not in misdated
                and backup.time < request.time - _RETENTION_NS
            )
        ]
        try:
            await repository.delete(expired)
        except BackupError as error:
            # The next backup deletes them.
            log.warning("failed to delete old image backups", error=error.message)

    async def _restore(self, image: Image, staging: Path) -> None:
        repository = await self._repository(image.namespace)
        blobs = dict.fromkeys(image.blobs)
        backups = {backup.volume_id: backup.id for backup in await repository.backups()}
        if image.digest not in backups:
            raise BackupError("the repository has no backup of it")
        needed_bytes = sum(blob.size for blob in blobs) + RESERVED_BYTES
        if (await asyncio.to_thread(shutil.disk_usage, staging)).free < needed_bytes:
            raise BackupError(f"the node needs {needed_bytes >> 20} MiB of free disk space")
        await repository.restore(backups[image.digest], staging)
        for blob in blobs:
            path = staging / "blobs" / self._blobs.path(image.namespace, blob.digest).name
            with path.open("rb") as file:
                while (offset := self._blobs.offset(image.namespace, blob)) < blob.size:
                    data = await asyncio.to_thread(os.pread, file.fileno(), CHUNK_BYTES, offset)
                    if not data:
                        raise BackupError(f"blob {blob.digest} is truncated")
                    await self._blobs.append(image.namespace, blob, offset, data)
            await asyncio.to_thread(path.unlink)
        log.info("image restored from backup", namespace=image.namespace, image=image.name)


def _link(source: Path, target: Path) -> None:
    try:
        target.hardlink_to(source)
    except OSError:
        # The images directory can be a separate file system.
        shutil.copyfile(source, target)
