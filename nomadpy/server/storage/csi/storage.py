"""Snapshots and external volume lists, which only the storage provider stores.

The provider has no namespaces. Anything that derives from a volume in another namespace is hidden and cannot be used.
"""

import msgspec

from nomadpy.models import calls, gotime
from nomadpy.models.csi.capability import Message
from nomadpy.models.csi.plugin import PluginRef
from nomadpy.models.csi.volume import CSISnapshotRequest
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.models.replies import (
    CSISnapshot,
    CSISnapshotListResponse,
    CSIVolumeExternalStub,
    CSIVolumeListExternalResponse,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.storage.csi import controller, rules, views
from nomadpy.server.storage.csi.decide import plugin_of
from nomadpy.server.storage.csi.secrets import VolumeSecrets

MAX_PAGE = 10_000


class _SnapshotEntry(msgspec.Struct, frozen=True):
    snapshot: controller.Snapshot


class _Snapshots(msgspec.Struct, frozen=True):
    entries: list[_SnapshotEntry] = []
    next_token: str = ""


class _VolumeStatus(msgspec.Struct, frozen=True):
    published_node_ids: list[str] = []


class _VolumeEntry(msgspec.Struct, frozen=True):
    volume: controller.Volume
    status: _VolumeStatus = _VolumeStatus()


class _Volumes(msgspec.Struct, frozen=True):
    entries: list[_VolumeEntry] = []
    next_token: str = ""


class CSIStorage:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._controllers = controller.Controllers(services.core, services.router)
        self._secrets = VolumeSecrets(services.core, services.keyring)
        register = services.router.register
        register(csi.LIST_EXTERNAL, self.list_volumes)
        register(csi.LIST_SNAPSHOTS, self.list_snapshots)
        register(csi.CREATE_SNAPSHOT, self.create_snapshots)
        register(csi.DELETE_SNAPSHOT, self.delete_snapshot)

    async def list_volumes(self, _: CallContext, request: calls.Read) -> Answer:
        """List the provider's volumes; flags: plugin_id."""
        plugin, options = await self._plugin(request.flags), request.options
        if not self._controllers.abilities(plugin).supports_list_volumes:
            raise unsupported(plugin, "listing volumes", "use the storage provider's tools")
        page = await self._controllers.call(plugin, "ListVolumes", _page(options), _Volumes)
        stubs = [
            _external_stub(entry)
            for entry in page.entries
            if not _is_foreign(self._core, plugin, entry.volume.volume_id, options.namespace)
        ]
        body = CSIVolumeListExternalResponse(volumes=stubs, next_token=page.next_token)
        return self._queries.reply(options, Found(index=self._core.snapshot().index, value=body))

    async def list_snapshots(self, _: CallContext, request: calls.CSISecretRead) -> Answer:
        """List the provider's snapshots; flags: plugin_id."""
        plugin, options = await self._plugin(request.flags), request.options
        if not self._controllers.abilities(plugin).supports_list_snapshots:
            raise unsupported(plugin, "listing snapshots", "use the storage provider's tools")
        message = {**_page(options), "secrets": request.secrets}
        page = await self._controllers.call(plugin, "ListSnapshots", message, _Snapshots)
        snapshots = [
            self._api_snapshot(plugin, entry.snapshot)
            for entry in page.entries
            if not _is_foreign(
                self._core, plugin, entry.snapshot.source_volume_id, options.namespace
            )
        ]
        body = CSISnapshotListResponse(snapshots=snapshots, next_token=page.next_token)
        return self._queries.reply(options, Found(index=self._core.snapshot().index, value=body))

    async def create_snapshots(self, _: CallContext, request: calls.CSISnapshotWrite) -> Answer:
        """Snapshot volumes of the request's namespace."""
        if not 1 <= len(request.payload) <= rules.MAX_PER_REQUEST:
            raise InvalidRequestError(f"the body needs 1 to {rules.MAX_PER_REQUEST} Snapshots")
        await self._queries.consistent()
        options = request.options
        created = [
            # The request ID stays the same when the request is retried, so no second snapshot is created.
            await self._create(options.namespace, requested, f"{options.request_id[:8]}-{number}")
            for number, requested in enumerate(request.payload)
        ]
        return written(CSISnapshotListResponse(snapshots=created), self._core.snapshot().index)

    async def delete_snapshot(self, _: CallContext, request: calls.CSISecretWrite) -> Answer:
        """Delete a snapshot; flags: plugin_id, snapshot_id."""
        plugin, snapshot_id = await self._plugin(request.flags), request.flags.get("snapshot_id")
        if not snapshot_id:
            raise InvalidRequestError("missing snapshot_id")
        namespace, secrets = request.options.namespace, request.secrets
        await check_snapshot_owner(
            self._core, self._controllers, plugin, snapshot_id, namespace, secrets
        )
        message = {"snapshot_id": snapshot_id, "secrets": secrets}
        await self._controllers.call(plugin, "DeleteSnapshot", message, dict)
        return Answer(index=self._core.snapshot().index)

    async def _create(
        self, namespace: str, requested: CSISnapshotRequest, suffix: str
    ) -> CSISnapshot:
        volume = views.existing_volume(self._core.snapshot(), namespace, requested.source_volume_id)
        plugin = plugin_of(volume)
        if not self._controllers.abilities(plugin).supports_create_delete_snapshot:
            raise unsupported(plugin, "snapshots", "use the storage provider's tools")
        name = requested.name or f"{volume.id}-{suffix}"
        message = {
            "source_volume_id": volume.external_id,
            "name": name,
            "parameters": requested.parameters or {},
            "secrets": {**self._secrets.read(volume).secrets, **(requested.secrets or {})},
        }
        entry = await self._controllers.call(plugin, "CreateSnapshot", message, _SnapshotEntry)
        return self._api_snapshot(plugin, entry.snapshot, name)

    async def _plugin(self, flags: dict[str, str]) -> PluginRef:
        if not flags.get("plugin_id"):
            raise InvalidRequestError("missing plugin_id")
        await self._queries.consistent()
        return views.find_plugin(self._core.snapshot(), flags["plugin_id"])

    def _api_snapshot(
        self, plugin: PluginRef, snapshot: controller.Snapshot, name: str = ""
    ) -> CSISnapshot:
        source = self._core.snapshot().csi_volume_by_external_id(
            plugin.id, snapshot.source_volume_id
        )
        return CSISnapshot(
            id=snapshot.snapshot_id,
            name=name,
            plugin_id=plugin.id,
            source_volume_id=source.id if source else "",
            external_source_volume_id=snapshot.source_volume_id,
            size_bytes=snapshot.size_bytes,
            create_time=gotime.to_ns(snapshot.creation_time) // 10**9,
            is_ready=snapshot.ready_to_use,
        )


async def check_snapshot_owner(
    core: Core,
    controllers: controller.Controllers,
    plugin: PluginRef,
    snapshot_id: str,
    namespace: str,
    secrets: dict[str, str],
) -> None:
    """Raise NotFoundError for a snapshot of another namespace's volume, if the plugin can tell its source."""
    abilities = controllers.abilities(plugin)
    if not abilities.supports_create_delete_snapshot:
        raise unsupported(plugin, "snapshots", "use the storage provider's tools")
    if not abilities.supports_list_snapshots:
        return
    message = {"snapshot_id": snapshot_id, "secrets": secrets}
    for entry in (await controllers.call(plugin, "ListSnapshots", message, _Snapshots)).entries:
        listed = entry.snapshot
        if listed.snapshot_id == snapshot_id and _is_foreign(
            core, plugin, listed.source_volume_id, namespace
        ):
            raise NotFoundError(f'snapshot "{snapshot_id}" not found in namespace "{namespace}"')


def unsupported(plugin: PluginRef, feature: str, advice: str) -> InvalidRequestError:
    """Return the error for an optional feature that the plugin lacks."""
    return InvalidRequestError(f'plugin "{plugin.id}" does not support {feature}: {advice}')


def _is_foreign(core: Core, plugin: PluginRef, external_id: str, namespace: str) -> bool:
    volume = core.snapshot().csi_volume_by_external_id(plugin.id, external_id)
    return volume is not None and volume.namespace != namespace


def _page(options: QueryOptions) -> Message:
    return {"max_entries": min(options.per_page, MAX_PAGE), "starting_token": options.next_token}


def _external_stub(entry: _VolumeEntry) -> CSIVolumeExternalStub:
    volume = entry.volume
    return CSIVolumeExternalStub(
        external_id=volume.volume_id,
        capacity_bytes=volume.capacity_bytes,
        volume_context=volume.volume_context,
        clone_id=volume.content_source.get("volume", {}).get("volume_id", ""),
        snapshot_id=volume.content_source.get("snapshot", {}).get("snapshot_id", ""),
        published_external_node_ids=entry.status.published_node_ids,
    )
