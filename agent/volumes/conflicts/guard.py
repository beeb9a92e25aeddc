"""Keep an outdated volume from being used or copied until a person has chosen which data to keep."""

import asyncio
import contextlib
import weakref
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import cached_property

import msgspec

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.hooks.volume_mounts import may_write, uses
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.conflicts.directories import Directories
from nomadpy.agent.volumes.conflicts.marks import Mark, MarkFiles, last_change_ns
from nomadpy.agent.volumes.host_volume_plugins import MKDIR
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.models.calls import Empty
from nomadpy.models.cluster.machines import Machine
from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.models.nodes.volume_conflict import (
    CONFLICT_ATTRIBUTE,
    AcceptRequest,
    CopiesReply,
    CopiesRequest,
    CopyKind,
    StoredCopy,
    VolumeConflict,
)
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

LOOK_INTERVAL_S = 15.0
COPY_LEASE_S = 60
"""A copy can commit just before a power cut, so the mark stays this far ahead while one is in progress."""
LIST_BACKUPS_S = 20.0
"""An unreachable bucket must not keep a service down. The next backup checks again."""
_CALL_TIMEOUT_S = 15.0


class VolumeConflictError(DefiniteError):
    """The volume's directory lacks writes that exist elsewhere."""

    code = "volume-conflict"


class VolumeGuard:
    """Watches the dynamic volumes of one node. Methods raise NomadError and OSError."""

    def __init__(
        self,
        config: AgentConfig,
        volumes: HostVolumes,
        caller: Caller,
        clock: Clock,
        *,
        credentials: Callable[[], tuple[str, str]],
        list_backups: Callable[[VolumeRecord], Awaitable[list[VolumeBackup]]],
        publish: Callable[[dict[str, str]], None],
    ) -> None:
        self.tasks: weakref.WeakSet[HookedTask] = weakref.WeakSet()
        """The tasks that are starting or running with a host volume."""
        self._config = config
        self._volumes = volumes
        self._caller = caller
        self._clock = clock
        self._credentials = credentials
        self._list_backups = list_backups
        self._publish = publish
        self._marks = MarkFiles(config.host_volumes_dir or config.data_dir)
        self._conflicts: dict[str, VolumeConflict] = {}
        self._verified: set[str] = set()
        self._verifying: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._disk = asyncio.Lock()
        self._restic = asyncio.Semaphore(2)
        self._wake = asyncio.Event()
        volumes.on_release.append(self.forget)

    @cached_property
    def _directories(self) -> Directories:
        return Directories(self._config.data_dir, Machine.parse(self._config.machine).hardware)

    async def run(self) -> None:
        """Watch the volumes until canceled. Call this once the running tasks are known."""
        while True:
            self._wake.clear()
            for step in (self.look, self._verify):
                for volume in self._volumes.ready():
                    try:
                        await step(volume)
                    except (NomadError, OSError) as error:
                        log.debug("failed to check volume", volume_id=volume.id, error=str(error))
            await wait_at_most(self._wake, LOOK_INTERVAL_S)

    def volumes_of(self, task: HookedTask) -> list[VolumeRecord]:
        """Return the available volumes of a task's group."""
        return [volume for volume in self._volumes.ready() if _uses(task, volume)]

    async def check(self, volume: VolumeRecord) -> None:
        """Raise unless a task may start on the volume."""
        history = await asyncio.to_thread(self._marks.read, volume)
        if history.marks and volume.id not in self._directories.kept_running:
            await self._verify(volume)
        elif volume.id not in self._verified:
            self._wake.set()
        await self._require_no_conflict(volume)

    async def look(self, volume: VolumeRecord) -> None:
        """Update the volume's conflict from the disk, and record whether it has writers."""
        async with self._disk:
            has_writers = any(
                may_write(task.alloc, task.task, volume.name) for task in self._users(volume)
            )
            conflict = await asyncio.to_thread(
                self._find_conflict, volume, self._clock.now_ns(), has_writers=has_writers
            )
            self._report(volume.id, conflict)

    @contextlib.asynccontextmanager
    async def copying(
        self,
        volume: VolumeRecord,
        *,
        target_node_id: str = "",
        backups: Sequence[VolumeBackup] = (),
    ) -> AsyncIterator[list[StoredCopy]]:
        """Guard a transfer to a node, or else a backup. The caller may append the copy that it has made."""
        kind: CopyKind = "replica" if target_node_id else "backup"
        reply = await self._query(volume, target_node_id)
        copies = list(reply.replicas) if target_node_id else _copies_of(volume, backups)
        if reply.is_tracked:
            await self._compare(volume, kind, copies)
        await self._require_no_conflict(volume)
        if not reply.is_tracked:
            await asyncio.to_thread(self._marks.forget, volume.id)
            self._verified.discard(volume.id)
            yield copies
            return
        latest_ns = 0
        finished = asyncio.Event()

        async def advance(lease_s: int) -> None:
            nonlocal latest_ns
            latest_ns = max(latest_ns, self._clock.now_ns())
            known_ids = Mark.covering(copies, latest_ns).known_ids
            await self._set_mark(volume, kind, Mark(latest_ns + lease_s * SECOND, known_ids))

        async def renew() -> None:
            while not await wait_at_most(finished, COPY_LEASE_S / 4):
                await advance(COPY_LEASE_S)
            await advance(0)

        await advance(COPY_LEASE_S)
        renewal = asyncio.get_running_loop().create_task(renew(), name=f"mark {volume.id}")
        try:
            yield copies
        finally:
            finished.set()
            await renewal

    async def forget(self, volume_id: str) -> None:
        """Start over, because the volume's files have been replaced or are about to be removed."""
        async with self._disk:
            await asyncio.to_thread(self._directories.forget, volume_id)
            await self._forget_marks(volume_id)

    async def accept(self, _context: object, request: AcceptRequest) -> Empty:
        """ClientHostVolume.Accept. A conflict of the other kind may then appear, because nobody has decided on that."""
        volume = self._volumes.available(request.volume_id)
        async with self._disk:
            conflict = self._conflicts.get(volume.id)
            if conflict is not None and conflict.newer is not None:
                await self._forget_marks(volume.id)
            elif conflict is not None:
                await asyncio.to_thread(self._directories.accept, volume.id)
                for task in self._users(volume):
                    task.restart(f'Volume "{volume.name}" is in another directory')
        await self.look(volume)
        return Empty()

    async def _forget_marks(self, volume_id: str) -> None:
        await asyncio.to_thread(self._marks.forget, volume_id)
        self._verified.discard(volume_id)
        self._report(volume_id, None)

    async def _require_no_conflict(self, volume: VolumeRecord) -> None:
        await self.look(volume)
        if conflict := self._conflicts.get(volume.id):
            raise VolumeConflictError(
                f'volume "{volume.name}" {conflict.describe()}. To choose what to keep, run '
                f"`nomadpy volume resolve -namespace {volume.namespace} {volume.id[:8]}`"
            )

    async def _verify(self, volume: VolumeRecord) -> None:
        """Compare the volume with its copies, once after the agent starts."""
        async with self._verifying[volume.id]:
            if volume.id in self._verified:
                return
            reply = await self._query(volume)
            if not reply.is_tracked:
                return
            await self._compare(volume, "replica", reply.replicas)
            try:
                await self._compare(volume, "backup", await self._backups_to_compare(volume, reply))
            except (NomadError, TimeoutError) as error:
                log.warning(
                    "cannot compare volume with its backups", volume_id=volume.id, error=str(error)
                )
            self._verified.add(volume.id)
        await self.look(volume)

    async def _backups_to_compare(
        self, volume: VolumeRecord, reply: CopiesReply
    ) -> list[StoredCopy]:
        """Opening a repository takes a second of CPU time, so skip it where the servers' record settles the question."""
        if not reply.last_backup_time:
            return []
        mark = (await asyncio.to_thread(self._marks.read, volume)).marks.get("backup")
        is_reliable = not reply.is_only_server or volume.id in self._directories.kept_running
        if is_reliable and mark is not None and mark.until_ns >= reply.last_backup_time:
            return []
        async with asyncio.timeout(LIST_BACKUPS_S), self._restic:
            return _copies_of(volume, await self._list_backups(volume))

    async def _compare(
        self, volume: VolumeRecord, kind: CopyKind, copies: Sequence[StoredCopy]
    ) -> None:
        def compare(now_ns: int) -> None:
            history = self._marks.read(volume)
            if newer := history.newer_copy(copies):
                change_time = last_change_ns(volume.path, newer.time)
                history.conflict = VolumeConflict(change_time=change_time, newer=newer)
                self._marks.write(volume, history)
            elif kind not in history.marks:
                history.marks[kind] = Mark.covering(copies, now_ns)
                self._marks.write(volume, history)

        async with self._disk:
            await asyncio.to_thread(compare, self._clock.now_ns())

    async def _set_mark(self, volume: VolumeRecord, kind: CopyKind, mark: Mark) -> None:
        async with self._disk:
            history = await asyncio.to_thread(self._marks.read, volume)
            history.marks[kind] = mark
            await asyncio.to_thread(self._marks.write, volume, history)

    async def _query(self, volume: VolumeRecord, target_node_id: str = "") -> CopiesReply:
        node_id, secret_id = self._credentials()
        request = CopiesRequest(
            node_id=node_id,
            secret_id=secret_id,
            namespace=volume.namespace,
            volume_id=volume.id,
            target_node_id=target_node_id,
        )
        return await self._caller.call(
            host_volumes.NEWEST_COPIES, request, timeout_s=_CALL_TIMEOUT_S
        )

    def _find_conflict(
        self, volume: VolumeRecord, now_ns: int, *, has_writers: bool
    ) -> VolumeConflict | None:
        if volume.plugin_id == PREVIEW_DISK_PLUGIN:
            return None  # It gets a new device at each power cut, and has no copies.
        is_plain = volume.plugin_id in ("", MKDIR)
        is_displaced = self._directories.is_displaced(
            volume.id, volume.path, has_writers=has_writers, is_plain=is_plain
        )
        if not is_displaced:
            return self._marks.read(volume).conflict
        known = self._conflicts.get(volume.id)
        if known is not None and known.newer is None:
            return known
        return VolumeConflict(change_time=last_change_ns(volume.path, now_ns))

    def _users(self, volume: VolumeRecord) -> list[HookedTask]:
        return [task for task in self.tasks if _uses(task, volume)]

    def _report(self, volume_id: str, conflict: VolumeConflict | None) -> None:
        if conflict == self._conflicts.get(volume_id):
            return
        if conflict is None:
            del self._conflicts[volume_id]
        else:
            self._conflicts[volume_id] = conflict
            log.error("volume is outdated", volume_id=volume_id, reason=conflict.describe())
        self._publish(
            {
                CONFLICT_ATTRIBUTE.format(key): msgspec.json.encode(value).decode()
                for key, value in self._conflicts.items()
            }
        )


def _uses(task: HookedTask, volume: VolumeRecord) -> bool:
    return task.alloc.namespace == volume.namespace and uses(task.alloc, volume.name)


def _copies_of(volume: VolumeRecord, backups: Sequence[VolumeBackup]) -> list[StoredCopy]:
    return [
        StoredCopy(kind="backup", id=backup.id, time=backup.time, consistent=backup.consistent)
        for backup in backups
        if backup.volume_id == volume.id
    ]
