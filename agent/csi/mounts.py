"""Claim, mount and unmount the CSI volumes of this node's allocations.

Each mount is recorded in the allocation's hook state before the plugin is called, so that it is undone after any crash,
even if the servers have revoked the claim. The claim is verified before every task start, because a reboot removes mounts
and may have cost the node its claim.
"""

import asyncio
import posixpath
import weakref
from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from nomadpy.agent.csi.host import directory_name
from nomadpy.agent.csi.plugins import NodePlugins, Plugin
from nomadpy.agent.hooks.base import HookState, SetupError
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.csi.capability import Message
from nomadpy.models.csi.plugin import PluginRef
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.nodes.host_volume import index_of, source_of
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    ConflictError,
    DefiniteError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
)

HOOK_NAME = "csi-volumes"
STOP_WAIT_S = 10.0
MOUNT_ATTEMPTS = 3
PER_ALLOC = "per-alloc"


class Claimer(Protocol):
    """Sends claims to the servers."""

    async def __call__(
        self, alloc_id: str, name: str, mounted_by: list[str], known_reason: str
    ) -> calls.CSIClaimReply: ...


class Runner(Protocol):
    """An allocation on this node."""

    finished: asyncio.Event

    def hook_state(self, name: str) -> HookState: ...


class Allocations(Protocol):
    """The node's allocations. `runners` is complete once `restored` is set."""

    @property
    def restored(self) -> asyncio.Event: ...
    @property
    def runners(self) -> Mapping[str, Runner]: ...


class Mount(msgspec.Struct, frozen=True, kw_only=True):
    """A volume that may be mounted for an allocation. name: the group's `volume` block."""

    alloc_id: str
    name: str
    volume: tuple[str, str]
    plugin: PluginRef
    external_id: str

    @property
    def staging(self) -> str:
        """Relative to the plugin's root, like the other paths. Volumes in two namespaces can have the same ID."""
        return f"staging/{directory_name(*self.volume)}"

    @property
    def directory(self) -> str:
        """Exists for as long as anything may be mounted."""
        return f"{PER_ALLOC}/{directory_name(*self.volume)}.{self.alloc_id}.{directory_name(self.name)}"


class NodeMounts:
    """Operations on one volume run one at a time, as the CSI specification requires."""

    def __init__(
        self,
        plugins: NodePlugins,
        allocations: Callable[[], Allocations],
        claim: Claimer,
        entropy: Entropy,
        root_of: Callable[[PluginRef], str],
    ) -> None:
        self._plugins = plugins
        self._host = plugins.host
        self._allocations = allocations
        self._claim = claim
        self._entropy = entropy
        self._root_of = root_of
        self._locks: weakref.WeakValueDictionary[object, asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )

    async def mount(
        self, alloc: Allocation, name: str, request: VolumeRequest, say: Callable[[str], None]
    ) -> tuple[str, str]:
        """Wait for the claim and mount the volume. Returns its host path and the plugin's root. Raises SetupError."""
        await self._allocations().restored.wait()
        volume = (alloc.namespace, source_of(request, index_of(alloc.name)))
        backoff = Backoff(self._entropy, most_s=5.0)
        last_reason, failures = "", 0
        while True:
            reason, grant = await self._try_claim(alloc.id, name, volume, last_reason)
            if grant is not None:
                mount = _mount_of(alloc.id, name, volume, grant)
                try:
                    plugin = self._plugins.find(mount.plugin, "node")
                except DefiniteError:
                    reason = f'a healthy node plugin "{grant.plugin_id}"'
                else:
                    try:
                        await self._publish(plugin, mount, grant, read_only=request.read_only)
                        return posixpath.join(plugin.root, _target(mount.directory)), plugin.root
                    except (NomadError, OSError) as error:
                        failures += 1
                        if failures == MOUNT_ATTEMPTS:
                            message = f'failed to mount volume "{volume[1]}": {error}'
                            raise SetupError(message, recoverable=True) from error
                        reason = f"the node plugin to mount it (last error: {error})"
            if reason and reason != last_reason:
                say(f'Volume "{volume[1]}" is waiting for {reason}')
                last_reason = reason
            await asyncio.sleep(backoff.next_s() if grant is not None or not reason else 0.1)

    async def _try_claim(
        self, alloc_id: str, name: str, volume: tuple[str, str], last_reason: str
    ) -> tuple[str, calls.CSIGrant | None]:
        """Return the grant, or what the claim is waiting for."""
        mounts = self._mounts_of(volume)
        try:
            reply = await self._claim(
                alloc_id, name, [mount.alloc_id for mount in mounts], last_reason
            )
        except (InvalidRequestError, NotFoundError) as error:
            raise SetupError(f'volume "{volume[1]}": {error.message}', recoverable=True) from error
        except ConflictError as error:
            if error.details.get("revoked"):
                # Another node may have written since, so the old mount must not be reused.
                raise SetupError(f'volume "{volume[1]}": {error.message}') from error
            return "", None
        except NomadError as error:
            await asyncio.sleep(1.0)
            return f"the servers to confirm its claim (last error: {error.message})", None
        return reply.reason, reply.payload

    async def unmount_all(self, state: HookState) -> None:
        """Unmount an allocation's volumes. Raises NomadError."""
        if not state.saved:
            return
        await self._allocations().restored.wait()
        for mount in _decoded(state):
            await self._unpublish(mount)

    async def release(self, _context: object, request: calls.CSINodeCall) -> calls.Empty:
        """Return only when the allocation's tasks have exited and the volume is unmounted."""
        allocations = self._allocations()
        try:
            async with asyncio.timeout(STOP_WAIT_S):
                await allocations.restored.wait()
                if runner := allocations.runners.get(request.claim.alloc_id):
                    await runner.finished.wait()
        except TimeoutError:
            raise ConflictError("the allocation's tasks have not exited yet") from None
        await self._unpublish(_requested(request))
        return calls.Empty()

    async def expand(self, _context: object, request: calls.CSINodeCall) -> calls.Empty:
        """Grow the file system of a mounted volume."""
        mount = _requested(request)
        async with self._lock(mount.volume):
            if mount not in self._mounts_of(mount.volume):
                raise ConflictError("the volume is not mounted yet")
            await self._expand(self._plugins.find(mount.plugin, "node"), mount, request.payload)
        return calls.Empty()

    async def _publish(
        self, plugin: Plugin, mount: Mount, grant: calls.CSIGrant, *, read_only: bool
    ) -> None:
        request: Message = {
            "volume_id": mount.external_id,
            "publish_context": grant.publish_context,
            "volume_capability": grant.capability,
            "volume_context": grant.context,
            "secrets": grant.secrets,
            **_staging(plugin, mount),
        }
        async with self._lock(mount.volume):
            # Mounts whose records were lost with the agent's state may predate another node's writes.
            recorded = {other.directory for other in self._mounts_of(mount.volume)}
            for directory in await self._directories(mount):
                if directory not in recorded:
                    await self._undo(plugin, mount, directory)
            await self._record(mount, present=True)
            await self._host.make_directory(plugin.root, mount.directory)
            if _staging(plugin, mount):
                await self._host.make_directory(plugin.root, mount.staging)
                await self._plugins.call(plugin, "Node/NodeStageVolume", request)
            request |= {
                "target_path": _path_in_plugin(plugin, _target(mount.directory)),
                "readonly": read_only,
            }
            await self._plugins.call(plugin, "Node/NodePublishVolume", request)
            await self._host.check_published(plugin.root, _target(mount.directory))
            await self._expand(plugin, mount, grant)

    async def _expand(self, plugin: Plugin, mount: Mount, grant: calls.CSIGrant) -> None:
        if grant.expand_to and plugin.info.node_info and plugin.info.node_info.supports_expand:
            request = {
                "volume_id": mount.external_id,
                "volume_path": _path_in_plugin(plugin, _target(mount.directory)),
                "capacity_range": {"required_bytes": grant.expand_to},
                "volume_capability": grant.capability,
                "secrets": grant.secrets,
                **_staging(plugin, mount),
            }
            await self._plugins.call(plugin, "Node/NodeExpandVolume", request)

    async def _unpublish(self, mount: Mount) -> None:
        async with self._lock(mount.volume):
            try:
                if mount.directory in await self._directories(mount):
                    await self._undo(
                        self._plugins.find(mount.plugin, "node"), mount, mount.directory
                    )
            except OSError as error:
                raise DefiniteError(f"the volume is still mounted: {error}") from error
            await self._record(mount, present=False)

    async def _directories(self, mount: Mount) -> list[str]:
        """Return the directory of every mount of the same volume."""
        names = await self._host.list_directory(self._root_of(mount.plugin), PER_ALLOC)
        prefix = f"{directory_name(*mount.volume)}."
        return [f"{PER_ALLOC}/{name}" for name in names if name.startswith(prefix)]

    async def _undo(self, plugin: Plugin, mount: Mount, directory: str) -> None:
        """Unpublish the volume from one of its directories, and unstage it if that was the last."""
        volume = {"volume_id": mount.external_id}
        target = {"target_path": _path_in_plugin(plugin, _target(directory))}
        await self._call_unless_gone(plugin, "Node/NodeUnpublishVolume", volume | target)
        # This fails while the path is a mount point, whatever the plugin reported.
        await self._host.remove_directory(plugin.root, _target(directory))
        if await self._directories(mount) == [directory] and (staging := _staging(plugin, mount)):
            await self._call_unless_gone(plugin, "Node/NodeUnstageVolume", volume | staging)
            await self._host.remove_directory(plugin.root, mount.staging)
        await self._host.remove_directory(plugin.root, directory)

    async def _call_unless_gone(self, plugin: Plugin, method: str, request: Message) -> None:
        try:
            await self._plugins.call(plugin, method, request)
        except DefiniteError as error:
            if error.details.get("grpc_status") != "NOT_FOUND":
                raise

    async def _record(self, mount: Mount, *, present: bool) -> None:
        runner = self._allocations().runners.get(mount.alloc_id)
        if runner is None:
            return
        async with self._lock(mount.alloc_id):
            state = runner.hook_state(HOOK_NAME)
            mounts = [other for other in _decoded(state) if other != mount]
            if present:
                mounts.append(mount)
            mounts.sort(key=lambda entry: entry.name)
            await state.save(msgspec.json.encode(mounts) if mounts else b"")

    def _mounts_of(self, volume: tuple[str, str]) -> list[Mount]:
        return [
            mount
            for runner in self._allocations().runners.values()
            for mount in _decoded(runner.hook_state(HOOK_NAME))
            if mount.volume == volume
        ]

    def _lock(self, key: object) -> asyncio.Lock:
        return self._locks.setdefault(key, asyncio.Lock())


def _decoded(state: HookState) -> list[Mount]:
    return msgspec.json.decode(state.saved, type=list[Mount]) if state.saved else []


def _mount_of(alloc_id: str, name: str, volume: tuple[str, str], grant: calls.CSIGrant) -> Mount:
    return Mount(
        alloc_id=alloc_id,
        name=name,
        volume=volume,
        plugin=PluginRef(grant.plugin_namespace, grant.plugin_id),
        external_id=grant.external_id,
    )


def _requested(call: calls.CSINodeCall) -> Mount:
    volume = (call.namespace, call.volume_id)
    return _mount_of(call.claim.alloc_id, call.claim.name, volume, call.payload)


def _target(directory: str) -> str:
    """Return where the plugin publishes a volume."""
    return f"{directory}/mount"


def _path_in_plugin(plugin: Plugin, relative: str) -> str:
    return posixpath.join(plugin.seen_root, relative)


def _staging(plugin: Plugin, mount: Mount) -> Message:
    """Return the request field for the staging path, or nothing if the plugin does not stage volumes."""
    stages = plugin.info.node_info is not None and plugin.info.node_info.requires_node_stage_volume
    return {"staging_target_path": _path_in_plugin(plugin, mount.staging)} if stages else {}
