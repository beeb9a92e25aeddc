"""Call CSI controller plugins through the clients that run them."""

import msgspec

from nomadpy.models import calls
from nomadpy.models.csi.capability import Message, volume_capability
from nomadpy.models.csi.plugin import PluginRef, has_controller_job, healthy_controllers
from nomadpy.models.csi.volume import Credentials, VolumeSpec
from nomadpy.models.nodes.node import CSIControllerInfo, CSITopology
from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import DefiniteError, IndefiniteError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router

CALL_TIMEOUT_S = csi.ONE_CALL_S


class Topology(msgspec.Struct, frozen=True):
    segments: dict[str, str] = {}


class Volume(msgspec.Struct, frozen=True):
    """csi.v1.Volume."""

    volume_id: str
    capacity_bytes: int = 0
    volume_context: dict[str, str] = {}
    accessible_topology: list[Topology] = []
    content_source: dict[str, dict[str, str]] = {}


class Snapshot(msgspec.Struct, frozen=True):
    """csi.v1.Snapshot."""

    snapshot_id: str
    source_volume_id: str = ""
    size_bytes: int = 0
    creation_time: str = ""
    ready_to_use: bool = False


class Controllers:
    """Picks a controller for each call."""

    def __init__(self, core: Core, router: Router) -> None:
        self._core = core
        self._router = router

    def abilities(self, plugin: PluginRef) -> CSIControllerInfo:
        """Return what the plugin's controller supports. Raises DefiniteError if none is healthy."""
        available = healthy_controllers(self._core.snapshot(), plugin)
        if not available:
            raise _unavailable(self._core, plugin)
        return available[0].info.controller_info or CSIControllerInfo()

    async def call[T](
        self,
        plugin: PluginRef,
        method: str,
        request: Message,
        reply: type[T],
        *,
        step: calls.CSIStep | None = None,
        attempt: int = 0,
    ) -> T:
        """Call a method of the Controller service. Raises NomadError.

        Calls go to the first healthy controller, because most plugins serialize operations on a volume only within one
        process. attempt: selects a later controller, after the first one has failed repeatedly.
        """
        available = healthy_controllers(self._core.snapshot(), plugin)
        if not available:
            raise _unavailable(self._core, plugin)
        call = calls.CSIControllerCall(
            node_id=available[attempt % len(available)].node.id,
            plugin_namespace=plugin.namespace,
            plugin_id=plugin.id,
            method=method,
            payload=request,
            step=step,
        )
        response = await self._router.call(csi.CONTROLLER, call, timeout_s=CALL_TIMEOUT_S)
        try:
            return msgspec.convert(response.payload, reply, strict=False)
        except msgspec.ValidationError as error:
            raise IndefiniteError(
                f'plugin "{plugin.id}" returned an invalid response to {method}: {error}',
                status=502,
            ) from error


def capabilities_of(volume: VolumeSpec, credentials: Credentials) -> list[Message]:
    """Return the volume's capabilities as CSI messages."""
    return [
        volume_capability(
            requested.access_mode,
            requested.attachment_mode,
            fs_type_of(volume),
            credentials.mount_flags,
        )
        for requested in volume.requested_capabilities or ()
    ]


def fs_type_of(volume: VolumeSpec) -> str:
    """Return the volume's file system type, or "" for the plugin's default."""
    return volume.mount_options.fs_type if volume.mount_options else ""


def topology_messages(topologies: list[CSITopology] | None) -> list[Message]:
    """Return topologies as CSI messages."""
    return [{"segments": topology.segments or {}} for topology in topologies or ()]


def _unavailable(core: Core, plugin: PluginRef) -> DefiniteError:
    if not has_controller_job(core.snapshot().csi_plugin_jobs(), plugin):
        return DefiniteError(
            f'plugin "{plugin.id}" has no controller: run its controller job, or manage the storage '
            "with the provider's tools and use `nomadpy volume register` and `deregister`",
            status=503,
        )
    return DefiniteError(
        f'plugin "{plugin.id}" has no healthy controller: check `nomadpy plugin status {plugin.id}`',
        status=503,
    )
