"""CSIVolume.Create, Register, Deregister and Delete: manage volumes and their storage.

The controller is called before the state changes. CSI operations are idempotent, so a request that fails halfway can be
repeated.
"""

import contextlib
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.csi import CSIVolumeDelete, CSIVolumeSet, check_unique
from nomadpy.models import calls
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.csi.capability import Message
from nomadpy.models.csi.plugin import has_controller_job
from nomadpy.models.csi.volume import (
    REDACTED,
    Credentials,
    CSIVolume,
    CSIVolumesBody,
    StoredVolume,
    spec_fields,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import CSIMountOptions
from nomadpy.models.nodes.node import CSITopology
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services, appears, commit, written
from nomadpy.server.storage.csi import controller, rules, views
from nomadpy.server.storage.csi.decide import plugin_of
from nomadpy.server.storage.csi.quota import QuotaLocks, check_quota
from nomadpy.server.storage.csi.secrets import VolumeSecrets
from nomadpy.server.storage.csi.storage import check_snapshot_owner, unsupported
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CSI_ATTACHMENTS

RELEASE_WAIT_S = 8.0


class _Created(msgspec.Struct, frozen=True):
    volume: controller.Volume


class _Validated(msgspec.Struct, frozen=True):
    confirmed: dict[str, Any] | None = None
    message: str = ""


class _Expanded(msgspec.Struct, frozen=True):
    capacity_bytes: int = 0
    node_expansion_required: bool = False


class CSIVolumes:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._quota_locks = QuotaLocks()
        self._controllers = controller.Controllers(services.core, services.router)
        self._secrets = VolumeSecrets(services.core, services.keyring)
        register = services.router.register
        register(csi.CREATE, self.create)
        register(csi.REGISTER, self.register)
        register(csi.DEREGISTER, self.deregister)
        register(csi.DELETE, self.delete)

    async def create(self, _: CallContext, request: calls.CSIVolumeWrite) -> Answer:
        """Create storage and register it, or update and expand existing volumes."""
        return await self._write(request, registering=False)

    async def register(self, _: CallContext, request: calls.CSIVolumeWrite) -> Answer:
        """Register existing storage, or update and expand existing volumes."""
        return await self._write(request, registering=True)

    async def deregister(self, _: CallContext, request: calls.Write) -> Answer:
        """Remove a volume from the cluster and keep its storage; flags: force."""
        await self._await_release(request)
        command = CSIVolumeDelete(
            namespace=request.options.namespace,
            volume_id=request.id,
            force=request.flags.get("force") == "true",
        )
        return await commit(self._core, command, request.options)

    async def delete(self, _: CallContext, request: calls.CSISecretWrite) -> Answer:
        """Delete a volume and its storage."""
        await self._await_release(request)
        volume = views.existing_volume(self._core.snapshot(), request.options.namespace, request.id)
        plugin = plugin_of(volume)
        if not self._controllers.abilities(plugin).supports_create_delete:
            raise unsupported(plugin, "deleting volumes", "use `nomadpy volume deregister`")
        secrets = {**self._secrets.read(volume).secrets, **request.secrets}
        # No allocation can claim the volume from here on.
        marked = await self._core.propose(
            CSIVolumeSet(volume=replace(volume, deleting=True), cas=volume.modify_index)
        )
        message = {"volume_id": volume.external_id, "secrets": secrets}
        try:
            await self._controllers.call(plugin, "DeleteVolume", message, dict)
        except DefiniteError:
            await self._core.propose(CSIVolumeSet(volume=volume, cas=marked.index))
            raise
        command = CSIVolumeDelete(namespace=volume.namespace, volume_id=volume.id)
        return await commit(self._core, command, request.options)

    async def _await_release(self, request: calls.Write) -> None:
        """Give a volume whose jobs were just stopped a moment to be detached."""

        def is_settled(snapshot: Snapshot) -> bool:
            rows = snapshot.csi_attachments(request.options.namespace, request.id)
            allocs = (snapshot.alloc(claim.alloc_id) for row in rows for claim in row.claims)
            return not rows or any(alloc and not terminal(alloc) for alloc in allocs)

        await self._queries.consistent()
        with contextlib.suppress(TimeoutError):
            await appears(self._core, CSI_ATTACHMENTS.name, is_settled, timeout_s=RELEASE_WAIT_S)

    async def _write(self, request: calls.CSIVolumeWrite, *, registering: bool) -> Answer:
        if not 1 <= len(request.payload) <= rules.MAX_PER_REQUEST:
            raise InvalidRequestError(
                f"missing volume definition: the body needs 1 to {rules.MAX_PER_REQUEST} Volumes"
            )
        namespace = request.options.namespace
        for requested in request.payload:
            rules.check_volume(_with_external_id(requested), registering=registering)
        await self._queries.consistent()
        if self._core.snapshot().namespace(namespace) is None:
            raise InvalidRequestError(f'namespace "{namespace}" does not exist')
        results, index = [], 0
        for requested in request.payload:
            async with self._quota_locks.of(self._core.snapshot(), namespace):
                index = await self._store(
                    replace(requested, namespace=namespace), registering=registering
                )
            snapshot = self._core.snapshot()
            volume = views.existing_volume(snapshot, namespace, requested.id)
            plugin = views.plugin_view(snapshot, plugin_of(volume))
            results.append(views.volume_view(snapshot, volume, plugin))
        return written(CSIVolumesBody(volumes=results), index)

    async def _store(self, requested: CSIVolume, *, registering: bool) -> int:
        snapshot = self._core.snapshot()
        before = snapshot.csi_volume(requested.namespace, requested.id)
        check_quota(snapshot, requested, before, registering=registering)
        credentials = self._credentials(requested, before)
        volume = _stored(requested, credentials)
        if before is not None:
            if before.deleting:
                raise InvalidRequestError(
                    f'volume "{before.id}" is being deleted: run `nomadpy volume delete` again'
                )
            rules.check_update(snapshot, before, requested)
            volume = _updated(before, volume)
            if volume.requested_capabilities != before.requested_capabilities:
                await self._validate(volume, credentials)
            volume = await self._expand(volume, credentials)
        else:
            plugin = views.find_plugin(snapshot, requested.plugin_id)
            volume = replace(volume, plugin_namespace=plugin.namespace)
            if registering:
                volume = replace(volume, external_id=_with_external_id(requested).external_id)
                has_controller = has_controller_job(snapshot.csi_plugin_jobs(), plugin_of(volume))
                volume = replace(volume, node_only=not has_controller)
                check_unique(snapshot, volume)
                await self._validate(volume, credentials)
            else:
                volume = await self._create(volume, credentials)
        sealed = self._secrets.seal(volume, credentials)
        cas = before.modify_index if before else 0
        return (await self._core.propose(CSIVolumeSet(volume=sealed, cas=cas))).index

    def _credentials(self, requested: CSIVolume, before: StoredVolume | None) -> Credentials:
        """Reads never return credentials, so an update keeps omitted secrets and redacted mount flags."""
        flags = (requested.mount_options.mount_flags if requested.mount_options else None) or []
        redacted = flags == [REDACTED]
        kept = Credentials()
        if before is not None and (redacted or requested.secrets is None):
            kept = self._secrets.read(before)
        return Credentials(
            secrets=kept.secrets if requested.secrets is None else requested.secrets,
            mount_flags=kept.mount_flags if redacted else flags,
        )

    async def _create(self, volume: StoredVolume, credentials: Credentials) -> StoredVolume:
        plugin = plugin_of(volume)
        if not self._controllers.abilities(plugin).supports_create_delete:
            raise unsupported(plugin, "creating volumes", "use `nomadpy volume register`")
        message: Message = {
            "name": volume.name,
            "volume_capabilities": controller.capabilities_of(volume, credentials),
            "parameters": volume.parameters or {},
            "secrets": credentials.secrets,
            **await self._content_source(volume, credentials),
        }
        if volume.requested_capacity_min or volume.requested_capacity_max:
            message["capacity_range"] = _capacity_range(volume)
        if requested := volume.requested_topologies:
            message["accessibility_requirements"] = {
                "requisite": controller.topology_messages(requested.required),
                "preferred": controller.topology_messages(requested.preferred),
            }
        created = (await self._controllers.call(plugin, "CreateVolume", message, _Created)).volume
        return replace(
            volume,
            external_id=created.volume_id,
            capacity=created.capacity_bytes,
            context={**(volume.context or {}), **created.volume_context} or None,
            topologies=[CSITopology(segments=t.segments) for t in created.accessible_topology]
            or None,
        )

    async def _content_source(self, volume: StoredVolume, credentials: Credentials) -> Message:
        plugin, snapshot = plugin_of(volume), self._core.snapshot()
        if volume.snapshot_id:
            await check_snapshot_owner(
                self._core,
                self._controllers,
                plugin,
                volume.snapshot_id,
                volume.namespace,
                credentials.secrets,
            )
            return {"volume_content_source": {"snapshot": {"snapshot_id": volume.snapshot_id}}}
        if not volume.clone_id:
            return {}
        if not self._controllers.abilities(plugin).supports_clone:
            raise unsupported(plugin, "cloning volumes", "remove clone_id")
        source = snapshot.csi_volume_by_external_id(plugin.id, volume.clone_id)
        if source is None or source.namespace != volume.namespace:
            raise InvalidRequestError(
                f'clone_id "{volume.clone_id}" is not the external ID of a volume in this namespace'
            )
        return {"volume_content_source": {"volume": {"volume_id": source.external_id}}}

    async def _validate(self, volume: StoredVolume, credentials: Credentials) -> None:
        plugin = plugin_of(volume)
        view = views.plugin_view(self._core.snapshot(), plugin)
        if not views.needs_controller(volume, view):
            return
        message = {
            "volume_id": volume.external_id,
            "volume_context": volume.context or {},
            "volume_capabilities": controller.capabilities_of(volume, credentials),
            "parameters": volume.parameters or {},
            "secrets": credentials.secrets,
        }
        method = "ValidateVolumeCapabilities"
        reply = await self._controllers.call(plugin, method, message, _Validated)
        # Some plugins return an empty response for success.
        if reply.confirmed is None and reply.message:
            raise InvalidRequestError(
                f'plugin "{plugin.id}" rejected the volume\'s capabilities: {reply.message[:500]}'
            )

    async def _expand(self, volume: StoredVolume, credentials: Credentials) -> StoredVolume:
        if volume.requested_capacity_min <= volume.capacity:
            return volume
        plugin = plugin_of(volume)
        if not self._controllers.abilities(plugin).supports_expand:
            raise unsupported(plugin, "expanding volumes", "keep capacity_min as it was")
        message = {
            "volume_id": volume.external_id,
            "capacity_range": _capacity_range(volume),
            "volume_capability": controller.capabilities_of(volume, credentials)[0],
            "secrets": credentials.secrets,
        }
        reply = await self._controllers.call(plugin, "ControllerExpandVolume", message, _Expanded)
        return replace(
            volume,
            capacity=reply.capacity_bytes or volume.requested_capacity_min,
            expand_on_node=volume.expand_on_node or reply.node_expansion_required,
        )


def _with_external_id(requested: CSIVolume) -> CSIVolume:
    """Plugins that locate storage by `context` or `parameters` are often registered without an external ID."""
    return replace(requested, external_id=requested.external_id or requested.id)


def _stored(requested: CSIVolume, credentials: Credentials) -> StoredVolume:
    """Return a request's volume without its credentials."""
    volume = StoredVolume(**spec_fields(requested))
    options = requested.mount_options and CSIMountOptions(
        fs_type=requested.mount_options.fs_type,
        mount_flags=[REDACTED] if credentials.mount_flags else None,
    )
    required = requested.requested_topologies.required if requested.requested_topologies else None
    return replace(
        volume,
        name=requested.name or requested.id,
        mount_options=options,
        topologies=requested.topologies or required,
        capacity=requested.capacity or requested.requested_capacity_min,
    )


def _updated(before: StoredVolume, wanted: StoredVolume) -> StoredVolume:
    """Return the volume with the fields that an update can change. The context from the plugin is kept."""
    # A plugin may report 0 for "unknown", which must not look like a request to expand.
    unchanged = wanted.requested_capacity_min <= before.requested_capacity_min
    return replace(
        before,
        name=wanted.name,
        mount_options=wanted.mount_options,
        context={**(before.context or {}), **(wanted.context or {})} or None,
        capacity=before.capacity or (wanted.requested_capacity_min if unchanged else 0),
        requested_capabilities=wanted.requested_capabilities,
        requested_capacity_min=wanted.requested_capacity_min,
        requested_capacity_max=wanted.requested_capacity_max,
    )


def _capacity_range(volume: StoredVolume) -> Message:
    return {
        "required_bytes": volume.requested_capacity_min,
        "limit_bytes": volume.requested_capacity_max,
    }
