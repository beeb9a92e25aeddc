"""Create, register, restore and delete this node's dynamic host volumes.

The client's local state is the source of truth, and a volume is offered to jobs only while its directory exists.
After a restart, each volume's plugin is run again, because a reboot may have removed a mount. A volume that fails
to restore is kept and retried, but is not offered until it succeeds.
"""

import asyncio
import os
import posixpath
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from nomadpy.agent.alloc_dir.host_layout import create_traversable
from nomadpy.agent.alloc_dir.private_paths import is_within
from nomadpy.agent.resources.disk_usage import VolumeMeter, declared_size
from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.state.local_state import LocalState, VolumeRecord
from nomadpy.agent.volumes.copies import VolumeCopies, rename_durably
from nomadpy.agent.volumes.host_volume_plugins import (
    MKDIR,
    Made,
    VolumePlugin,
    VolumePluginError,
    find_plugins,
    leftovers,
    remove_leftovers,
)
from nomadpy.models.calls import (
    ClientHostVolumeCreateReply,
    ClientHostVolumeCreateRequest,
    ClientHostVolumeDeleteReply,
    ClientHostVolumeDeleteRequest,
    ClientHostVolumeRegisterRequest,
    Empty,
)
from nomadpy.models.calls.volume_backups import VolumeCopyRequest
from nomadpy.models.nodes import volume_usage
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.nodes.volume_backup import UNAVAILABLE_ATTRIBUTE, VolumeCopy
from nomadpy.models.nodes.volume_names import can_share_name, volume_keys
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
lazy from nomadpy.agent.volumes.project_quota import set_limit

log = logs.get(__name__)

LOOK_INTERVAL_S = 60.0
RELEASE_WAIT_S = 30.0
RESTORE_WAIT_S = 5.0
LOOKS_AT_ONCE = 16

# These become path components, so they must not be able to escape the volumes directory.
_ID = re.compile(r"[0-9A-Za-z][0-9A-Za-z-]{0,63}")


class VolumeNameTakenError(DefiniteError):
    """Another volume on the node already has this name."""

    code = "volume-name-taken"


class VolumeInUseError(DefiniteError):
    """An allocation on this node is using the volume."""

    code = "volume-in-use"


class VolumeUnavailableError(DefiniteError):
    """The volume's directory is missing, or its plugin has not restored it yet."""

    code = "volume-unavailable"


class HostVolumes:
    """The volumes on one node. Operations on the same name are serialized; others run concurrently."""

    def __init__(
        self,
        state: LocalState,
        *,
        volumes_dir: str,
        plugin_dir: str,
        node_pool: str,
        node_id: Callable[[], str],
        static: Mapping[str, HostVolumeInfo],
        changed: Callable[[], None],
        users: Callable[[str], list[str]],
        enforce_sizes: bool = False,
        namespace_of: Callable[[str], str] | None = None,
        clock: Clock | None = None,
    ) -> None:
        """volumes_dir: "" disables volume creation. static: the configured volumes, by name.

        changed: called whenever `offered` or `attributes` may have changed. users: returns the IDs of the allocations
        that use a named volume. enforce_sizes: whether new volumes get project quotas, and disk pressure stops the
        writers of oversized ones. namespace_of: returns the namespace of one of those allocations.
        """
        self._state = state
        self._volumes_dir = Path(volumes_dir) if volumes_dir else None
        self._plugin_dir = Path(plugin_dir)
        self._node_pool = node_pool
        self._node_id = node_id
        self._static = static
        self._changed = changed
        self._users = users
        self._namespace_of = namespace_of
        self._records: dict[str, VolumeRecord] = {}
        self._copies = VolumeCopies(state, clock)
        self._ready: set[str] = set()
        self._plugins: dict[str, VolumePlugin] = {}
        self._locks: dict[str, asyncio.Lock] = {}
        self._concurrency = asyncio.Semaphore(LOOKS_AT_ONCE)
        self._leftovers: list[Path] = []
        self._enforce_sizes = enforce_sizes
        self._has_project_quota: set[str] = set()
        self.meter = VolumeMeter(self.ready, changed)
        self.restored = asyncio.Event()
        self.before_delete: Callable[[str], Awaitable[None]] | None = None
        self.on_release: list[Callable[[str], Awaitable[None]]] = []
        """Like `before_delete`, these stop the work on a volume that is about to be deleted or set aside."""

    # -- status ------------------------------------------------------------------------------------

    def offered(self) -> dict[str, HostVolumeInfo]:
        """Return the volumes currently available to jobs, by the keys that `find_volume` looks up."""
        keys = volume_keys([(record.namespace, record.name) for record in self._records.values()])
        return {
            keys[r.namespace, r.name]: HostVolumeInfo(name=r.name, path=r.path, id=r.id)
            for r in self.ready()
        }

    def ready(self) -> list[VolumeRecord]:
        """Return the volumes that are available."""
        return [self._records[volume_id] for volume_id in sorted(self._ready)]

    def has(self, volume_id: str) -> bool:
        """Whether the volume is on this node and is not being deleted, even if it is unavailable."""
        return volume_id in self._records and not self._records[volume_id].deleting

    def available(self, volume_id: str) -> VolumeRecord:
        """Return a volume that is ready. Raises VolumeUnavailableError."""
        if volume_id not in self._ready:
            raise VolumeUnavailableError(
                "the volume is unavailable on its node; see the node's log"
            )
        return self._records[volume_id]

    @asynccontextmanager
    async def without_size_limit(self, record: VolumeRecord) -> AsyncIterator[None]:
        """Lift an unused volume's project quota. If the agent dies in the meantime, its next start sets it again."""
        if record.id not in self._has_project_quota:
            yield
            return
        try:
            await self._set_limit(record, 0)
            yield
        finally:
            latest = self._records.get(record.id, record)
            await self._set_limit(latest, declared_size(latest))
            self._changed()

    async def fill(self, volume_id: str, directory: str) -> None:
        """Make a directory on the same file system the contents of an empty, unused volume. Raises NomadError."""
        async with self._lock_name(self.available(volume_id).name):
            record = self.available(volume_id)
            if record.plugin_id != MKDIR or declared_size(record):
                raise InvalidRequestError("only a mkdir volume without a size can be filled")
            if users := self._users_of(record):
                raise VolumeInUseError(f"the volume is in use by allocation {users[0]}")
            try:
                if await asyncio.to_thread(os.listdir, record.path):
                    raise InvalidRequestError(f'volume "{record.name}" is not empty')
                await self._release(record.id)
                await asyncio.to_thread(os.stat, directory)
                await asyncio.to_thread(rename_durably, directory, record.path)
            except OSError as cause:
                raise VolumePluginError(f"cannot fill the volume: {cause.strerror}") from cause
            self._offer(record.id)

    def attributes(self) -> dict[str, str]:
        """Return the node attributes for its plugins, and for each volume's usage and size enforcement."""
        attributes = {
            f"plugins.host_volume.{name}.version": plugin.version
            for name, plugin in sorted(self._plugins.items())
        }
        for record in self.ready():
            if used_mb := self.meter.reported.get(record.id):
                attributes[volume_usage.USED_MB_ATTRIBUTE.format(record.id)] = str(used_mb)
            if self._enforce_sizes and declared_size(record):
                has_quota = record.id in self._has_project_quota
                attributes[volume_usage.ENFORCEMENT_ATTRIBUTE.format(record.id)] = (
                    volume_usage.PROJECT_QUOTA if has_quota else volume_usage.PRESSURE
                )
        if unavailable := sorted(self._records.keys() - self._ready):
            attributes[UNAVAILABLE_ATTRIBUTE] = " ".join(unavailable)
        return attributes | self._copies.attributes()

    # -- lifecycle ---------------------------------------------------------------------------------

    async def load(self) -> None:
        """Load the stored volumes and find the plugins. No volume is offered until `run` has verified it."""
        stored = await self._state.volumes()
        self._records = {record.id: record for record in stored if record.copy is None}
        await self._copies.load(stored)
        for record in self._records.values():
            if record.name in self._static:
                log.warning(
                    "dynamic volume shadows a static volume", name=record.name, id=record.id
                )
        if self._volumes_dir is not None:
            await asyncio.to_thread(_create_volumes_dir, self._volumes_dir)
            self._leftovers = await asyncio.to_thread(leftovers, self._volumes_dir)
            await self._find_plugins()

    async def run(self) -> None:
        """Restore the stored volumes, then monitor volumes and plugins forever."""
        while True:
            await self._check_volumes()
            self.restored.set()
            if self._leftovers:
                await asyncio.to_thread(remove_leftovers, self._leftovers)
                self._leftovers = []
            await asyncio.sleep(LOOK_INTERVAL_S)
            await self._expire_copies()
            if self._volumes_dir is not None:
                await self._find_plugins()
                self._changed()

    async def until_restored(self) -> None:
        """Wait a limited time for `run` to restore volumes, so that a hung plugin cannot keep the node from registering."""
        if not await wait_at_most(self.restored, RESTORE_WAIT_S):
            log.warning("host volumes are not ready yet; continuing without them")

    async def _find_plugins(self) -> None:
        assert self._volumes_dir is not None
        self._plugins = await find_plugins(self._volumes_dir, self._plugin_dir, self._node_pool)

    async def _check_volumes(self) -> None:
        async with asyncio.TaskGroup() as group:
            for record in list(self._records.values()):
                group.create_task(
                    self._check_volume(record.id, record.name), name=f"volume {record.id}"
                )

    async def _check_volume(self, volume_id: str, name: str) -> None:
        """Offer the volume if it exists, or else try to restore it."""
        async with self._lock_name(name), self._concurrency:
            record = self._records.get(volume_id)
            if record is None or record.deleting:
                return
            was_ready = volume_id in self._ready
            try:
                if was_ready or not record.plugin_id:
                    await _must_be_directory(record.path)
                else:
                    created = await self._plugin(record.plugin_id).create(
                        record, self._node_id(), is_new=False
                    )
                    await self._store_record(_with_result(record, created))
                    await self._set_limit(self._records[volume_id], declared_size(record))
            except (NomadError, OSError) as cause:
                self._ready.discard(volume_id)
                log.error("host volume is unavailable", name=name, id=volume_id, error=str(cause))
            else:
                self._ready.add(volume_id)
            if was_ready != (volume_id in self._ready):
                self.meter.wake()
                self._changed()

    def serve(self, registry: Registry) -> None:
        """Register the volume RPC handlers."""
        registry.register(client.CREATE_VOLUME, self.create)
        registry.register(client.REGISTER_VOLUME, self.register)
        registry.register(client.DELETE_VOLUME, self.delete)
        registry.register(client.VOLUME_COPY, self._change_copy)

    # -- RPC handlers ------------------------------------------------------------------------------

    async def create(
        self, _context: object, request: ClientHostVolumeCreateRequest
    ) -> ClientHostVolumeCreateReply:
        """ClientHostVolume.Create. An existing volume is updated to match the request.

        Raises InvalidRequestError, NotFoundError for an unknown plugin, VolumeNameTakenError, VolumePluginError.
        """
        _check(request.id, request.name)
        plugin = self._plugin(request.plugin_id)
        async with self._lock_name(request.name):
            await self._protect_earlier_data(request)
            known = self._existing_record(
                request, request.plugin_id, may_share=request.may_share_name
            )
            record = VolumeRecord(
                id=request.id,
                name=request.name,
                namespace=request.namespace,
                plugin_id=request.plugin_id,
                path=known.path if known is not None else "",
                capacity_bytes=known.capacity_bytes if known is not None else 0,
                capacity_min_bytes=request.requested_capacity_min_bytes,
                capacity_max_bytes=request.requested_capacity_max_bytes,
                parameters=request.parameters,
                arrival_time=known.arrival_time if known is not None else request.arrival_time,
            )
            if known is not None and known.plugin_id != request.plugin_id:
                raise InvalidRequestError(
                    f"volume {request.id} was created by plugin {known.plugin_id!r}"
                )
            if known != record or known.id not in self._ready:
                created = await plugin.create(record, self._node_id(), is_new=True)
                record = _with_result(record, created)
                await self._store_or_undo(record, plugin, was_new=known is None)
                log.info("host volume created", name=record.name, id=record.id, path=record.path)
            await self._set_limit(record, declared_size(record), is_new=known is None)
            self._offer(record.id)
        return ClientHostVolumeCreateReply(
            volume_name=record.name,
            volume_id=record.id,
            host_path=record.path,
            capacity_bytes=record.capacity_bytes,
        )

    async def register(self, _context: object, request: ClientHostVolumeRegisterRequest) -> Empty:
        """ClientHostVolume.Register. Raises VolumeNameTakenError, or InvalidRequestError if the path is not a directory."""
        _check(request.id, request.name)
        if not os.path.isabs(request.host_path):
            raise InvalidRequestError(f"host_path {request.host_path!r} is not absolute")
        async with self._lock_name(request.name):
            known = self._existing_record(request, "", may_share=request.may_share_name)
            if known is not None and known.plugin_id:
                raise InvalidRequestError(
                    f"volume {request.id} was created by plugin {known.plugin_id!r}"
                )
            path = posixpath.normpath(request.host_path)
            await _must_be_directory(path)
            record = VolumeRecord(
                id=request.id,
                name=request.name,
                namespace=request.namespace,
                path=path,
                capacity_bytes=request.capacity_bytes,
                parameters=request.parameters,
            )
            await self._store_record(record)
            log.info("host volume registered", name=record.name, id=record.id, path=record.path)
            self._offer(record.id)
        return Empty()

    async def delete(
        self, _context: object, request: ClientHostVolumeDeleteRequest
    ) -> ClientHostVolumeDeleteReply:
        """ClientHostVolume.Delete. Raises VolumeInUseError, NotFoundError for an unknown plugin, VolumePluginError.

        The plugin is called even for an unknown volume, because this node may have lost its local state.
        """
        _check(request.id, request.name)
        async with self._lock_name(request.name):
            record = self._records.get(request.id)
            if record is None:
                await self._delete_unknown(request)
            elif record.arrival_time >= request.arrival_time:
                users = await self._lasting_users(record)
                if users:
                    raise VolumeInUseError(
                        f"volume {record.name!r} is in use by allocation {users[0]}"
                    )
                # From now on, nothing may start using it, and only an explicit request for its ID recreates it.
                await self._mark_deleting(record)
                self._ready.discard(record.id)
                self._changed()
                await self._release(record.id)
                if record.id in self._has_project_quota:
                    await self._set_limit(record, 0)
                if record.plugin_id:
                    await self._plugin(record.plugin_id).delete(record, self._node_id())
                await self._state.delete_volume(record.id)
                self._records.pop(record.id, None)
                self._changed()
                log.info("host volume deleted", name=record.name, id=record.id, path=record.path)
        return ClientHostVolumeDeleteReply(volume_name=request.name, volume_id=request.id)

    async def _mark_deleting(self, record: VolumeRecord) -> None:
        marked = msgspec.structs.replace(record, deleting=True)
        try:
            await self._store_record(marked)
        except OSError as cause:
            # Deleting a volume is how an operator frees a full disk. The servers have marked it too.
            log.warning("failed to store volume deletion", id=record.id, error=str(cause))
            self._records[record.id] = marked

    async def _delete_unknown(self, request: ClientHostVolumeDeleteRequest) -> None:
        plugin = self._plugins.get(request.plugin_id)
        copies = self._copies
        if (
            plugin is None
            or copies.occupies(request.id)
            or copies.conflict(request.name, request.plugin_id)
        ):
            return
        record = VolumeRecord(
            id=request.id,
            name=request.name,
            namespace=request.namespace,
            plugin_id=request.plugin_id,
            path=request.host_path,
            parameters=request.parameters,
        )
        await plugin.delete(record, self._node_id())

    # -- copies -----------------------------------------------------------------------------------

    async def add_copy(self, copy: VolumeCopy, fill: Callable[[], Awaitable[None]]) -> None:
        """Record a copy, unless it exists, after `fill` has created its directory. Raises OSError."""
        if copy.id in self._copies.records:
            return
        await fill()
        record = VolumeRecord(
            id=copy.id,
            name=copy.name,
            namespace=copy.namespace,
            plugin_id=copy.plugin_id,
            path=copy.host_path,
            copy=copy,
        )
        await self._state.put_volume(record)
        self._copies.remember(copy.id, record)
        self._changed()

    async def drop_copy(self, copy_id: str) -> None:
        """Delete a copy that `add_copy` has recorded. Raises NomadError and OSError."""
        if record := self._copies.records.get(copy_id):
            await self._delete_copy(copy_id, record)
            self._changed()

    def copies_of(self, volume: VolumeRecord) -> list[VolumeCopy]:
        """Return the copies with a volume's name and namespace."""
        return [
            msgspec.structs.replace(record.copy, host_path=record.path)
            for record in self._copies.records.values()
            if record.copy and (record.namespace, record.name) == (volume.namespace, volume.name)
        ]

    def path_for_copy(self, copy_id: str) -> Path:
        """Return the directory of a new copy. Raises InvalidRequestError."""
        if self._volumes_dir is None:
            raise InvalidRequestError(
                "the node has nowhere to keep a copy; set client.host_volumes_dir"
            )
        return self._volumes_dir / copy_id

    async def _change_copy(self, _context: object, request: VolumeCopyRequest) -> Empty:
        """ClientHostVolume.Copy. Raises VolumeInUseError, VolumeNameTakenError and VolumePluginError."""
        records = self._records if request.action == "set-aside" else self._copies.records
        if request.action == "undelete":
            return await self._undelete(request)
        if request.id not in records:
            return Empty()
        async with self._lock_name(records[request.id].name):
            if (record := records.get(request.id)) is None:
                return Empty()
            try:
                if request.action == "delete":
                    await self._delete_copy(request.id, record)
                elif request.action == "reinstate":
                    await self._reinstate(request.id, record, may_share=request.may_share_name)
                elif record.arrival_time < request.time:
                    await self._set_aside(record, request.reason, request.time)
            except OSError as cause:
                raise VolumePluginError(f"failed to update {record.path}: {cause}") from cause
            finally:
                self._changed()
        await self._check_volume(record.id, record.name)
        return Empty()

    async def _undelete(self, request: VolumeCopyRequest) -> Empty:
        async with self._lock_name(self.available(request.id).name):
            record = self.available(request.id)
            wanted = request.deleted_id, record.namespace, record.name, record.plugin_id
            for copy in self._copies.deleted():
                if (
                    copy.volume_id,
                    copy.namespace,
                    copy.name,
                    MKDIR,
                ) == wanted and copy.time >= request.time:
                    if users := self._users_of(record):
                        raise VolumeInUseError(f"the volume is in use by allocation {users[0]}")
                    await self._release(record.id)
                    try:
                        self._records[record.id] = await self._copies.move_into(copy.id, record)
                    except OSError as cause:
                        raise VolumePluginError(
                            f"cannot replace the volume's files: {cause.strerror}"
                        ) from cause
                    await self._set_limit(record, declared_size(record))
                    self._offer(record.id)
            if self._records[record.id].undeleted_from != request.deleted_id:
                raise NotFoundError(
                    "its node no longer has the deleted data, which is kept for at most a day"
                )
        return Empty()

    async def _expire_copies(self) -> None:
        try:
            for copy_id in self._copies.expired():
                await self._change_copy(
                    None, VolumeCopyRequest(node_id="", id=copy_id, action="delete")
                )
        except (NomadError, OSError) as error:
            log.warning("failed to erase an expired volume copy", error=str(error))

    async def _set_aside(self, record: VolumeRecord, reason: str, time_ns: int) -> None:
        if (
            users := await self._lasting_users(record)
            if reason == "deleted"
            else self._users_of(record)
        ):
            raise VolumeInUseError(f"volume {record.name!r} is in use by allocation {users[0]}")
        self._ready.discard(record.id)
        self._changed()
        await self._release(record.id)
        await self._set_limit(record, 0)
        await self._copies.add(record, self._node_id(), reason, time_ns)
        del self._records[record.id]
        if reason == "replaced":
            await self._copies.vacate(record.id)

    async def _protect_earlier_data(self, request: ClientHostVolumeCreateRequest) -> None:
        """Make sure that creating a volume neither reuses nor overwrites the data from its earlier stay on this node."""
        earlier = self._records.get(request.id)
        if request.arrival_time:
            if earlier is not None and earlier.arrival_time < request.arrival_time:
                await self._set_aside(earlier, "replaced", request.arrival_time)
            await self._copies.vacate(request.id)
        if self._copies.conflict(request.name, request.plugin_id) or (
            earlier is None and not request.arrival_time and self._copies.has_copy_of(request.id)
        ):
            raise VolumeNameTakenError(
                f"this node has set aside a copy of volume {request.name!r}; see `nomadpy volume copy list`"
            )

    async def _reinstate(self, copy_id: str, record: VolumeRecord, *, may_share: bool) -> None:
        if (
            record.id != copy_id
            and self._existing_record(record, record.plugin_id, may_share=may_share) is None
        ):
            await self._store_record(msgspec.structs.replace(record, copy=None))
            del self._copies.records[copy_id]
            log.info("host volume reinstated", name=record.name, id=record.id)

    async def _delete_copy(self, copy_id: str, record: VolumeRecord) -> None:
        if record.plugin_id:
            for name, other in {**self._static, **self.offered()}.items():
                if is_within(other.path, record.path):
                    raise VolumeInUseError(f"the copy is in use as volume {name!r}")
            await self._plugin(record.plugin_id).delete(record, self._node_id())
        await self._state.delete_volume(record.id)
        del self._copies.records[copy_id]
        log.info("host volume copy deleted", name=record.name, path=record.path)

    # -- helpers ----------------------------------------------------------------------------------

    async def _release(self, volume_id: str) -> None:
        for stop in filter(None, (self.before_delete, *self.on_release)):
            await stop(volume_id)

    async def _set_limit(
        self, record: VolumeRecord, limit_bytes: int, *, is_new: bool = False
    ) -> None:
        """Update a volume's project quota. If that fails, the volume stays usable and is reported as having none."""
        if record.plugin_id != MKDIR:
            return
        limit_bytes = limit_bytes if self._enforce_sizes else 0
        try:
            is_limited = await asyncio.to_thread(set_limit, record.path, limit_bytes, is_new=is_new)
        except OSError as cause:
            log.warning("failed to set project quota", id=record.id, error=str(cause))
            is_limited = False
        if is_limited:
            self._has_project_quota.add(record.id)
        else:
            self._has_project_quota.discard(record.id)

    def _plugin(self, plugin_id: str) -> VolumePlugin:
        plugin = self._plugins.get(plugin_id)
        if plugin is None:
            raise NotFoundError(f"no such host volume plugin on this node: {plugin_id!r}")
        return plugin

    async def _lasting_users(self, record: VolumeRecord) -> list[str]:
        """The servers see an allocation as complete while the client is still cleaning up after it."""
        for _ in range(int(RELEASE_WAIT_S * 10)):
            if not self._users_of(record):
                break
            await asyncio.sleep(0.1)
        return self._users_of(record)

    def _users_of(self, record: VolumeRecord) -> list[str]:
        return [
            user
            for user in self._users(record.name)
            if self._namespace_of is None or self._namespace_of(user) == record.namespace
        ]

    def _existing_record(
        self,
        volume: VolumeRecord | ClientHostVolumeCreateRequest | ClientHostVolumeRegisterRequest,
        plugin_id: str,
        *,
        may_share: bool,
    ) -> VolumeRecord | None:
        """Return the volume with this ID, if any. Raises VolumeNameTakenError, InvalidRequestError."""
        volume_id, name = volume.id, volume.name
        known = self._records.get(volume_id)
        if known is not None and known.name != name:
            raise InvalidRequestError(
                f"volume {volume_id} is already named {known.name!r} on its node"
            )
        for other in self._records.values():
            is_separate = (
                may_share
                and other.namespace != volume.namespace
                and can_share_name(plugin_id, other.plugin_id)
            )
            if other.name == name and other.id != volume_id and not is_separate:
                raise VolumeNameTakenError(
                    f"volume name already exists on this node: {name!r} is volume {other.id}"
                )
        if known is None and name in self._static:
            raise VolumeNameTakenError(
                f"volume name already exists on this node: {name!r} is defined in the client configuration"
            )
        return known

    async def _store_or_undo(
        self, record: VolumeRecord, plugin: VolumePlugin, *, was_new: bool
    ) -> None:
        try:
            await self._store_record(record)
        except OSError as cause:
            if was_new:
                try:
                    await plugin.delete(record, self._node_id())
                except VolumePluginError as also:
                    log.error(
                        "failed to clean up host volume", path=record.path, error=also.message
                    )
            raise VolumePluginError(f"failed to store volume {record.id}: {cause}") from cause

    async def _store_record(self, record: VolumeRecord) -> None:
        if self._records.get(record.id) != record:
            await self._state.put_volume(record)
            self._records[record.id] = record

    def _offer(self, volume_id: str) -> None:
        self._ready.add(volume_id)
        self.meter.wake()
        self._changed()

    @asynccontextmanager
    async def _lock_name(self, name: str) -> AsyncIterator[None]:
        lock = self._locks.setdefault(name, asyncio.Lock())
        async with lock:
            yield


def _check(volume_id: str, name: str) -> None:
    if not _ID.fullmatch(volume_id):
        raise InvalidRequestError(f"{volume_id!r} is not a valid volume ID")
    if not name or "\0" in name:
        raise InvalidRequestError(f"{name!r} is not a valid volume name")


def _create_volumes_dir(volumes_dir: Path) -> None:
    try:
        # Tasks can traverse it to reach their volumes, but cannot list the others.
        create_traversable(volumes_dir)
    except OSError as cause:
        log.error("failed to create host volume directory", path=volumes_dir, error=str(cause))


def _with_result(record: VolumeRecord, created: Made) -> VolumeRecord:
    return msgspec.structs.replace(record, path=created.path, capacity_bytes=created.capacity_bytes)


async def _must_be_directory(path: str) -> None:
    if not await asyncio.to_thread(os.path.isdir, path):
        raise InvalidRequestError(f"{path} is not a directory on this node")
