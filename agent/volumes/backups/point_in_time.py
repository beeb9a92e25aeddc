"""Back up volumes from a capture, which the backups of one service's volumes share."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.backups import stage
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.quiesce import quiesced
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.agent.volumes.backups.stage import View
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.node import Captures, checked_path
from nomadpy.agent.volumes.capture.process import Worker, start_worker
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most

PAUSE_LIMIT_S = 10.0
COMPANION_WAIT_S = 300.0
COLD_S = 3600.0
COPY_BYTES = 1 << 30


class SharedCapture:
    """A capture that starts with the first backup, and is deleted after the last. `awaited`: the volumes that may still join."""

    def __init__(
        self, group: asyncio.TaskGroup, captures: Captures, records: list[VolumeRecord]
    ) -> None:
        self.awaited = {record.id for record in records}
        self.is_final = False
        """Whether later writes can no longer end up in the backups."""
        self._group = group
        self._captures = captures
        self._records = records
        # If a borrowed file changes, the backup starts over, which would separate it from its companions.
        self._copy_bytes = COPY_BYTES if len(records) == 1 else None
        self._members = 0
        self._id = ""
        self._views: dict[str, View] = {}
        self._error = ""
        self._task: asyncio.Task[None] | None = None
        self._worker: Worker | None = None
        self._asking = asyncio.Lock()
        self._ready = asyncio.Event()
        self._finished = asyncio.Event()

    @contextlib.asynccontextmanager
    async def joined(self, volume_id: str) -> AsyncIterator[None]:
        """Keep the capture for a volume's backup. Raises BackupError if an `after-backup` action fails."""
        self.awaited.discard(volume_id)
        self._members += 1
        try:
            yield
        finally:
            self._members -= 1
            if not self._members and not (self.awaited and self._is_detached()):
                self.awaited.clear()
                await self._finish()
        if self._error:
            raise BackupError(self._error)

    def start(self) -> None:
        """Start capturing, unless that has begun. Call this within `joined`."""
        self._task = self._task or self._group.create_task(self._run(), name="volume capture")

    async def back_up(
        self, repository: Repository, volume_id: str, reason: str, set_id: str = ""
    ) -> tuple[str, str]:
        """Return the backup's ID, and why it is inconsistent, or "". Raises BackupError."""
        self.start()
        await self._ready.wait()
        if not self._views:
            raise BackupError(self._error)
        view = self._views[volume_id]
        backup_id = await repository.back_up(
            view.path,
            volume_id,
            reason,
            consistent=not view.is_live,
            mounts=view.mounts,
            capture_id=self._id,
            time_ns=view.time_ns,
            contents=view.contents,
            set_id=set_id,
        )
        if view.inconsistent or not view.is_live:
            return backup_id, view.inconsistent
        if await self._is_unchanged(volume_id):
            return await repository.mark_consistent(backup_id), ""
        if not view.could_copy:
            return backup_id, (
                "files changed during the backup, and the node has no space for a temporary copy of the volume"
            )
        await self._finish()
        self._task, self._copy_bytes, self._views = None, None, {}
        self._ready, self._finished = asyncio.Event(), asyncio.Event()
        result = await self.back_up(repository, volume_id, reason, set_id)
        with contextlib.suppress(BackupError):
            await repository.delete([backup_id])
        return result

    def _is_detached(self) -> bool:
        return bool(self._views) and not any(view.is_live for view in self._views.values())

    async def _finish(self) -> None:
        self._finished.set()
        if self._task is not None:
            # With the views in place, it may be running `after-backup`.
            if not self._views and not self._task.cancelling():
                self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        users = (user for record in self._records for user in self._captures.users(record))
        tasks = dict.fromkeys(task for user in users for task in user.tasks.values())
        try:
            async with contextlib.AsyncExitStack() as staged, contextlib.AsyncExitStack() as hooks:
                await hooks.enter_async_context(quiesced(tasks))
                self._views = await self._capture(staged)
                if self._is_detached():
                    self.is_final = True
                    try:
                        await hooks.aclose()
                    except BackupError as error:
                        # The capture is sound, so it is stored before this is reported.
                        self._error = error.message
                self._ready.set()
                await wait_at_most(self._finished, COMPANION_WAIT_S)
                self.awaited.clear()
                if self._members:
                    await self._finished.wait()
        except (CopyError, NomadError, OSError) as error:
            self._error = str(error)
        finally:
            self.awaited.clear()
            self._ready.set()

    async def _capture(self, staged: contextlib.AsyncExitStack) -> dict[str, View]:
        paths = {r.id: str(await asyncio.to_thread(checked_path, r.path)) for r in self._records}
        try:
            job = stage.Job(
                paths=paths,
                staging=str(await staged.enter_async_context(self._captures.staging())),
                pause_limit_s=PAUSE_LIMIT_S,
                cold_s=COLD_S,
                copy_bytes=self._copy_bytes,
            )
            self._worker = await staged.enter_async_context(start_worker(stage.__name__, job))
            pause = partial(self._captures.pause, self._records)
            views = await self._worker.result(dict[str, View], pause)
        except (CopyError, OSError) as error:
            await staged.aclose()
            return {key: View(paths[key], is_live=True, inconsistent=str(error)) for key in paths}
        # The leader's ID would not do, because a late or repeated request gets another capture.
        self._id = SystemEntropy().uuid() if len(views) > 1 else ""
        return views

    async def _is_unchanged(self, volume_id: str) -> bool:
        assert self._worker is not None
        async with self._asking:
            self._worker.send(volume_id)
            with contextlib.suppress(CopyError):
                # A canceled companion may have left its answer unread.
                while True:
                    key, is_unchanged = await self._worker.result(tuple[str, bool])
                    if key == volume_id:
                        return is_unchanged
        return False
