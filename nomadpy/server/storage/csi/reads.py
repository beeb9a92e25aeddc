"""CSIVolume.List and Get, and CSIPlugin.*: read volumes and plugins from the state."""

import functools

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.csi import plugin_refs
from nomadpy.models import calls
from nomadpy.models.csi.plugin import CSIPluginListStub
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import csi
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads import filter_expression
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.stubs import alloc_stub
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.storage.csi import views
from nomadpy.server.storage.csi.decide import plugin_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

# A plugin's health comes from nodes, and its expected counts from jobs.
_PLUGIN_TABLES = ("nodes", "jobs")
_VOLUME_TABLES = ("csi_volumes", "csi_attachments", "nodes")

_encode = msgspec.json.Encoder().encode


class CSIReads:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        register = services.router.register
        register(csi.LIST, self.volumes)
        register(csi.GET, self.volume)
        register(csi.LIST_PLUGINS, self.plugins)
        register(csi.GET_PLUGIN, self.plugin)

    async def volumes(self, context: CallContext, request: calls.Read) -> Answer:
        """List volumes by namespace and ID; flags: plugin_id, node_id."""
        options = request.options
        plugin_id, node_id = request.flags.get("plugin_id", ""), request.flags.get("node_id", "")
        visible = visible_to(context, options)

        def read(snapshot: Snapshot) -> Listing[StoredVolume]:
            plugin = functools.cache(functools.partial(views.plugin_view, snapshot))
            volumes = visible.select(lambda name: snapshot.csi_volumes(name, options.prefix))

            def matches(volume: StoredVolume) -> bool:
                return plugin_id in ("", volume.plugin_id) and (
                    not node_id or snapshot.csi_attachment((*volume.key, node_id)) is not None
                )

            return Listing(
                volumes.where(matches),
                options,
                token=lambda v: v.key,
                row=lambda v: _encode(
                    views.volume_stub(views.volume_view(snapshot, v, plugin(plugin_of(v))))
                ),
            )

        return await self._queries.page(context, csi.LIST, request, _VOLUME_TABLES, read)

    async def volume(self, _: CallContext, request: calls.Read) -> Answer:
        """Read one volume with its attachments."""

        def read(snapshot: Snapshot) -> Found:
            index = snapshot.table_index(*_VOLUME_TABLES)
            volume = snapshot.csi_volume(request.options.namespace, request.id)
            if volume is None:
                return Found(index=index, missing="volume not found")
            plugin = views.plugin_view(snapshot, plugin_of(volume))
            return Found(index=index, value=views.volume_view(snapshot, volume, plugin))

        return await self._queries.answer(request.options, _watched(_VOLUME_TABLES), read)

    async def plugins(self, _: CallContext, request: calls.Read) -> Answer:
        """List plugins by ID."""
        options = request.options
        matches = filter_expression.parse(options.filter) if options.filter else None

        def read(snapshot: Snapshot) -> Found:
            stubs: list[CSIPluginListStub] = [
                views.plugin_stub(views.plugin_view(snapshot, plugin))
                for plugin in plugin_refs(snapshot)
                if plugin.id.startswith(options.prefix)
            ]
            matching = [stub for stub in stubs if matches is None or matches(stub)]
            return Found(index=snapshot.table_index(*_PLUGIN_TABLES), value=matching)

        return await self._queries.answer(options, _watched(_PLUGIN_TABLES), read)

    async def plugin(self, context: CallContext, request: calls.Read) -> Answer:
        """Read one plugin. Its allocations are included if the caller can read its jobs."""

        def read(snapshot: Snapshot) -> Found:
            index = snapshot.table_index(*_PLUGIN_TABLES)
            refs = [ref for ref in plugin_refs(snapshot) if ref.id == request.id]
            if not refs:
                return Found(index=index, missing="plugin not found")
            plugin = views.plugin_view(snapshot, refs[0])
            infos = [*(plugin.controllers or {}).values(), *(plugin.nodes or {}).values()]
            readable = context.principal.rights.allows("namespace:read-job", plugin.namespace)
            alloc_ids = dict.fromkeys(info.alloc_id for info in infos) if readable else ()
            stubs = [
                alloc_stub(alloc) for alloc_id in alloc_ids if (alloc := snapshot.alloc(alloc_id))
            ]
            return Found(index=index, value=replace(plugin, allocations=stubs))

        return await self._queries.answer(request.options, _watched(_PLUGIN_TABLES), read)


def _watched(tables: tuple[str, ...]) -> list[Key]:
    return [("table", name) for name in tables]
