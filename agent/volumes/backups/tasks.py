"""Run the backups and restores that the servers request.

Nothing is stored here. After an agent restart, the leader requests the same task again, and it starts over.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.backups import replace_files
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Lock, Repository, restic_version
from nomadpy.agent.volumes.backups.retention import expire
from nomadpy.agent.volumes.backups.storage_settings import OUTAGE_WAIT_S
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.host_volumes import HostVolumes, VolumeInUseError, VolumeUnavailableError
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.calls.volume_backups import (
    VolumeBackupsReply,
    VolumeBackupsRequest,
    VolumeTask,
    VolumeTaskReply,
)
from nomadpy.models.cluster.backup_calls import RepositoryName
from nomadpy.models.cluster.backups import EarlierRepository, Storage
from nomadpy.models.nodes.volume_backup import (
    COPY_SOURCE,
    MAX_MANUAL,
    RESTIC_ATTRIBUTE,
    VolumeBackup,
)
from nomadpy.models.nodes.volume_conflict import StoredCopy
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.fair_slots import FairSlots

if TYPE_CHECKING:
    from nomadpy.agent.images.backups import ImageBackups
    from nomadpy.agent.images.blobs import BlobStore
    from nomadpy.agent.volumes.backups.point_in_time import SharedCapture
    from nomadpy.agent.volumes.backups.storage_relay import StorageRelay
    from nomadpy.agent.volumes.capture.node import Captures

log = logs.get(__name__)

REPLY_WAIT_S = 20.0
_CAPTURE_POLLS = 100
CONCURRENCY = 2
SEARCH_S = 60.0
SETTINGS_WAIT_S = 20.0


class BackupTasks:
    """At most one task per volume. A new task cancels the previous one, which the servers have abandoned."""

    def __init__(
        self,
        block: VolumeBackupsBlock,
        volumes: HostVolumes,
        *,
        cache_dir: Path,
        users: Callable[[str], list[AllocRunner]],
        publish: Callable[[dict[str, str]], None],
        lock: Lock = contextlib.nullcontext,
        captures: Callable[[], Captures] | None = None,
        guard: VolumeGuard | None = None,
        new_relay: Callable[[], StorageRelay] | None = None,
    ) -> None:
        """users: the allocations that use a volume, by its name. publish: called with the node's attributes."""
        self._block = block
        self._earlier: Sequence[EarlierRepository] = ()
        self._storage: Storage | None = None
        self._new_relay = new_relay
        self._relay: StorageRelay | None = None
        self._volumes = volumes
        self._cache_dir = cache_dir
        self._users = users
        self._lock = lock
        self._captures = captures
        self._guard = guard
        self._shared: dict[str, SharedCapture] = {}
        self._running: dict[str, SharedCapture] = {}
        self._publish = publish
        self._tasks: dict[str, tuple[str, asyncio.Task[VolumeTaskReply]]] = {}
        self._images: ImageBackups | None = None
        self._slots = FairSlots(CONCURRENCY)
        self._group = asyncio.TaskGroup()
        self._ready = asyncio.Event()
        self._copies_group = asyncio.TaskGroup()
        self._copies_ready = asyncio.Event()
        volumes.before_delete = self._cancel

    def configure(
        self,
        block: VolumeBackupsBlock,
        earlier: Sequence[EarlierRepository] = (),
        storage: Storage | None = None,
    ) -> None:
        """Use other settings for the tasks that start from now on. storage: the cluster's, which replaces the others."""
        self._earlier = earlier
        self._block = block
        self._storage = storage

    @property
    def is_configured(self) -> bool:
        """Whether there is a repository."""
        return bool(self._block.repository or self._storage)

    async def await_settings(self) -> None:
        """A restarted agent gets requests before it has fetched the cluster's settings again, so wait briefly for those."""
        if not self.is_configured:
            await wait_at_most(self._ready, SETTINGS_WAIT_S)

    def serve(self, registry: Registry) -> None:
        """Register the RPC handlers."""
        registry.register(client.RUN_VOLUME_TASK, self.run_task)
        registry.register(client.VOLUME_BACKUPS, self.backups)

    async def run(self) -> NoReturn:
        """Own the tasks, and publish restic's version once it is installed."""
        async with self._group:
            self._ready.set()
            for path in filter(os.path.isabs, (self._block.repository, self._block.password_file)):
                if not await asyncio.to_thread(os.path.exists, path):
                    log.warning("volume backups will fail: a path does not exist", path=path)
            if not (version := await restic_version()):
                log.warning("volume_backups is configured, but restic is not installed")
            while not version:
                await asyncio.sleep(SEARCH_S)
                version = await restic_version()
            self._publish({RESTIC_ATTRIBUTE: version})
            await asyncio.Event().wait()
        raise AssertionError

    async def run_copy_restores(self) -> NoReturn:
        """Own the restores from set-aside copies, which also run on a node without a repository."""
        async with self._copies_group:
            self._copies_ready.set()
            await asyncio.Event().wait()
        raise AssertionError

    async def run_task(self, _context: object, request: VolumeTask) -> VolumeTaskReply:
        """ClientHostVolume.Run. Raises VolumeUnavailableError and VolumeInUseError."""
        from nomadpy.backups import outages

        if request.kind == "cancel":
            # The entry stays, so that a request that is still in flight does not start the task again.
            task_id, running = self._tasks.get(request.volume_id, ("", None))
            if running is not None and task_id == request.id and not running.cancelling():
                running.cancel()
            return VolumeTaskReply()
        is_copy = request.backup_id.startswith(COPY_SOURCE)
        await (self._copies_ready if is_copy else self._ready).wait()
        record = self._volumes.available(request.volume_id)
        while record.id in self._tasks and self._tasks[record.id][0] != request.id:
            await self._cancel(record.id)
        if record.id not in self._tasks:
            if request.unused and (users := self._users_of(record)):
                raise VolumeInUseError(f"allocation {users[0].alloc.id} is still stopping")
            group = self._copies_group if is_copy else self._group
            work = group.create_task(self._work(record, request), name=f"volume {record.id}")
            self._tasks[record.id] = (request.id, work)
        work = self._tasks[record.id][1]
        polls = _CAPTURE_POLLS if request.set_id else 1
        for _ in range(polls):
            if (await asyncio.wait([work], timeout=REPLY_WAIT_S / polls))[0]:
                break
            if request.set_id and (capture := self._running.get(record.id)) and capture.is_final:
                return VolumeTaskReply(captured=True)
        if work.done() and not work.cancelled():
            return work.result()
        return VolumeTaskReply(waiting=outages.current())

    async def backups(self, _context: object, request: VolumeBackupsRequest) -> VolumeBackupsReply:
        """ClientHostVolume.Backups. Raises BackupError and NotFoundError."""
        await self.await_settings()
        record = VolumeRecord(id=request.volume_id, name=request.name, namespace=request.namespace)
        record = record if record.name else self._volumes.available(record.id)
        name = RepositoryName(namespace=record.namespace, volume=record.name, ticket=request.ticket)
        # The caller sees no progress, so an outage is an error.
        repository = await self._with_all_keys(name, outage_wait_s=0)
        backups = await repository.backups()
        if request.delete:
            if all(backup.id != request.delete for backup in backups):
                raise NotFoundError(f'the volume has no backup "{request.delete}"')
            await repository.delete([request.delete], wait_s=REPLY_WAIT_S)
        return VolumeBackupsReply(
            backups=[backup for backup in backups if backup.id != request.delete]
        )

    async def of(self, record: VolumeRecord) -> list[VolumeBackup]:
        """Return the backups of all volumes with this one's name. Raises BackupError."""
        request = VolumeBackupsRequest(node_id="", volume_id=record.id)
        return (await self.backups(None, request)).backups

    async def open_repository(self, cache_dir: Path, name: RepositoryName) -> Repository:
        """Return a repository with a cache of its own, and only the current keys. Raises BackupError."""
        block, _ = await self._blocks(name, OUTAGE_WAIT_S)
        return Repository(block, cache_dir, _directory(name), name.volume, self._lock)

    def for_images(self, blobs: BlobStore) -> ImageBackups | None:
        """Return the backups of the node's pushed images, or None if it has no repository."""
        if not (self._ready.is_set() and self.is_configured):
            return None
        if self._images is None:
            from nomadpy.agent.images.backups import ImageBackups

            self._images = ImageBackups(
                blobs,
                self._group,
                lambda namespace: self._with_all_keys(RepositoryName(namespace=namespace)),
            )
        return self._images

    async def _cancel(self, volume_id: str) -> None:
        if (entry := self._tasks.get(volume_id)) is not None:
            if not entry[1].cancelling():
                entry[1].cancel()
            await asyncio.wait([entry[1]])
            if self._tasks.get(volume_id) is entry:
                del self._tasks[volume_id]

    def _users_of(self, record: VolumeRecord) -> list[AllocRunner]:
        return [
            user for user in self._users(record.name) if user.alloc.namespace == record.namespace
        ]

    async def _repository(self, record: VolumeRecord) -> Repository:
        return await self._with_all_keys(
            RepositoryName(namespace=record.namespace, volume=record.name)
        )

    async def _with_all_keys(
        self, name: RepositoryName, outage_wait_s: float = OUTAGE_WAIT_S
    ) -> Repository:
        from nomadpy.agent.volumes.backups.rotated import RotatedRepository

        block, earlier = await self._blocks(name, outage_wait_s)
        arguments = (block, self._cache_dir, _directory(name), name.volume, self._lock)
        repository = (
            RotatedRepository(*arguments, earlier=earlier) if earlier else Repository(*arguments)
        )
        repository.outage_wait_s = outage_wait_s
        return repository

    async def _blocks(
        self, name: RepositoryName, outage_wait_s: float
    ) -> tuple[VolumeBackupsBlock, dict[str, VolumeBackupsBlock]]:
        """Return the settings for new backups, and those of the earlier repositories by location."""
        from nomadpy.agent.volumes.backups.rotated import block_for

        if self._storage is None or self._new_relay is None:
            return self._block, {
                f"{former.url}/{_directory(name)}": block_for(self._block, former)
                for former in self._earlier
            }
        storage = self._storage
        await self._ready.wait()
        if self._relay is None:
            self._relay = self._new_relay()
            self._group.create_task(self._relay.run(), name="backup-storage-relay")
        self._relay.storage = storage
        (_, block), *earlier = await self._relay.open(name, outage_wait_s)
        return block, dict(earlier)

    async def _work(self, record: VolumeRecord, request: VolumeTask) -> VolumeTaskReply:
        try:
            if request.kind == "backup":
                capture = self._running[record.id] = self._capture_for(record, request)
                async with capture.joined(record.id):
                    if request.is_urgent:
                        capture.start()
                    async with self._slots.slot(record.namespace):
                        return await self._back_up(record, capture, request)
            async with self._slots.slot(record.namespace):
                path = await asyncio.to_thread(_checked_path, record.path)
                # The volume holds both the current and the restored files until they are swapped.
                async with self._volumes.without_size_limit(record):
                    await self._restore(record, path, request)
                return VolumeTaskReply(done=True, backup_id=request.backup_id)
        except (NomadError, OSError, RecursionError) as error:
            log.error("volume operation failed", volume_id=record.id, error=str(error))
            incomplete = await asyncio.to_thread(replace_files.is_incomplete, Path(record.path))
            return VolumeTaskReply(done=True, error=str(error), incomplete=incomplete)
        finally:
            self._running.pop(record.id, None)

    def _capture_for(self, record: VolumeRecord, request: VolumeTask) -> SharedCapture:
        from nomadpy.agent.volumes.backups.point_in_time import SharedCapture
        from nomadpy.agent.volumes.capture.node import Captures

        self._shared = {key: each for key, each in self._shared.items() if each.awaited}
        capture = self._shared.get(request.capture_id)
        if capture is not None and record.id in capture.awaited:
            return capture
        records = {record.id: record}
        for volume_id in request.companions if request.capture_id else ():
            # An unavailable companion fails its own backup.
            with contextlib.suppress(VolumeUnavailableError):
                records[volume_id] = self._volumes.available(volume_id)
        if self._captures is not None:
            captures = self._captures()
        else:
            data_dir = self._cache_dir.absolute().parent
            captures = Captures(data_dir / ".captures", data_dir / "leases", self._users)
        capture = SharedCapture(self._group, captures, list(records.values()))
        self._shared[request.capture_id] = capture
        return capture

    async def _back_up(
        self, record: VolumeRecord, capture: SharedCapture, request: VolumeTask
    ) -> VolumeTaskReply:
        path = await asyncio.to_thread(_checked_path, record.path)
        repository = await self._repository(record)
        stored = await repository.ensure()
        earlier = [
            backup
            for backup in stored
            if (backup.volume_id, backup.reason) == (record.id, request.reason)
        ]
        if request.reason == "manual" and len(earlier) >= MAX_MANUAL:
            raise BackupError(f"the volume has {MAX_MANUAL} manual backups; delete one first")
        inconsistent = ""
        async with contextlib.AsyncExitStack() as stack:
            copies: list[StoredCopy] = []
            if self._guard is not None:
                copies = await stack.enter_async_context(
                    self._guard.copying(record, backups=stored)
                )
            if request.unused:
                backup_id = await repository.back_up(
                    str(path), record.id, request.reason, consistent=True
                )
            else:
                backup_id, inconsistent = await capture.back_up(
                    repository, record.id, request.reason, request.set_id
                )
            # The mark then covers this backup by its ID, even if the clock jumped while it was taken.
            copies.append(StoredCopy(kind="backup", id=backup_id, time=SystemClock.now_ns()))
        if inconsistent:
            log.warning(
                "backup is not a point-in-time copy", volume_id=record.id, cause=inconsistent
            )
        if request.retention:
            await expire(repository, record.id, request.retention, backup_id)
        elif request.keep:
            try:
                await repository.delete(_displaced(earlier, request.keep, not inconsistent))
            except BackupError as error:
                # The next backup deletes them.
                log.warning("failed to delete old backups", volume_id=record.id, error=str(error))
        log.info("host volume backed up", volume_id=record.id, backup_id=backup_id)
        return VolumeTaskReply(done=True, backup_id=backup_id, inconsistent=inconsistent)

    async def _restore(self, record: VolumeRecord, path: Path, request: VolumeTask) -> None:
        from nomadpy.agent.volumes.backups.overwritten import keeping_files, stage_copy

        backup_id, repository = request.backup_id, None
        if not backup_id.startswith(COPY_SOURCE):
            repository = await self._repository(record)
            if all(backup.id != backup_id for backup in await repository.backups()):
                raise BackupError(
                    f'this node\'s repository has no backup "{backup_id}" of the volume'
                )
        staging = await _finish(replace_files.clear_staging, path)
        async with keeping_files(self._volumes, record, path, request.id):
            try:
                if repository is not None:
                    await repository.restore(backup_id, staging)
                else:
                    prefix = backup_id.removeprefix(COPY_SOURCE)
                    await stage_copy(self._volumes, record, staging, prefix, request.id)
                await _finish(replace_files.replace_files, path)
            finally:
                await _finish(replace_files.clear_staging, path)
        if self._guard is not None:
            await self._guard.forget(record.id)
        log.info("host volume restored", volume_id=record.id, backup_id=backup_id)


def _directory(name: RepositoryName) -> str:
    """A namespace's name has no dot, so images never share a directory with volumes."""
    return name.namespace if name.volume else f"{name.namespace}.images"


def _displaced(earlier: list[VolumeBackup], keep: int, is_consistent: bool) -> list[str]:
    """Return the IDs to delete after a new backup. Only a point-in-time copy displaces the last one."""
    spared = [] if is_consistent else [backup for backup in earlier if backup.consistent][-1:]
    surplus = earlier[: max(0, len(earlier) + 1 - keep)]
    return [backup.id for backup in surplus if backup not in spared]


async def _finish[T](function: Callable[[Path], T], path: Path) -> T:
    """Run a function in a thread. If canceled, wait for it, so that the next task has the volume to itself."""
    running = asyncio.get_running_loop().run_in_executor(None, function, path)
    try:
        return await asyncio.shield(running)
    finally:
        await asyncio.wait([running])


def _checked_path(path: str) -> Path:
    from nomadpy.agent.volumes.capture.errors import CopyError
    from nomadpy.agent.volumes.capture.node import checked_path

    try:
        return checked_path(path)
    except CopyError as error:
        raise BackupError(str(error)) from None
