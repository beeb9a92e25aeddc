"""The CSI plugins that run on this node: their health, their capabilities, and calls to them."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from nomadpy.agent.csi.host import PluginHost, StatusError
from nomadpy.models import gotime
from nomadpy.models.csi.capability import Message
from nomadpy.models.csi.plugin import PROVIDER_ATTRIBUTE, VERSION_ATTRIBUTE, PluginRef
from nomadpy.models.csi.volume import REDACTED
from nomadpy.models.nodes.node import CSIControllerInfo, CSIInfo, CSINodeInfo, CSITopology
from nomadpy.rpc.methods.csi import PLUGIN_TIMEOUT_S
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError, IndefiniteError, NomadError

CALL_TIMEOUT_S = PLUGIN_TIMEOUT_S
PROBE_TIMEOUT_S = 10.0
REPORT_INTERVAL_NS = 10 * 10**9
MAX_TEXT = 256
MAX_SEGMENTS = 32

_HTTP_STATUS = {
    "INVALID_ARGUMENT": 400,
    "OUT_OF_RANGE": 400,
    "UNIMPLEMENTED": 400,
    "NOT_FOUND": 404,
    "ALREADY_EXISTS": 409,
    "FAILED_PRECONDITION": 409,
    "PERMISSION_DENIED": 502,
    "UNAUTHENTICATED": 502,
    "RESOURCE_EXHAUSTED": 507,
}
"""The gRPC statuses that mean that the operation did not happen. After any other, it may have."""


@dataclass(kw_only=True, eq=False)
class Plugin:
    """One plugin task. root: the host directory for its mounts. seen_root: the same directory as the task sees it.

    problem: why the last probe failed, which `info` may not show yet.
    """

    ref: PluginRef
    kind: str
    alloc_id: str
    socket: str
    root: str
    seen_root: str
    info: CSIInfo
    provider: str = ""
    version: str = ""
    problem: str = ""

    def serves(self, kind: str) -> bool:
        """Whether it is a "controller" or a "node" plugin; a monolith is both."""
        return self.kind in (kind, "monolith")


class NodePlugins:
    """The registry. During an update, a node can run two tasks of one plugin; the newest healthy one is used."""

    def __init__(self, host: PluginHost, clock: Clock, changed: Callable[[], None]) -> None:
        self.host = host
        self._clock = clock
        self._changed = changed
        self._plugins: list[Plugin] = []

    def add(self, plugin: Plugin) -> None:
        """Report a running task, which is unhealthy until it is probed."""
        self._plugins.append(plugin)
        self._changed()

    def remove(self, plugin: Plugin) -> None:
        """Stop reporting a task."""
        self._plugins.remove(plugin)
        self._changed()

    def reported(self, kind: str) -> dict[str, CSIInfo] | None:
        """Return the node's controller or node plugins, by ID."""
        hidden = {"node_info" if kind == "controller" else "controller_info": None}
        ranked = sorted(self._plugins, key=lambda plugin: plugin.info.healthy)
        return {p.ref.id: replace(p.info, **hidden) for p in ranked if p.serves(kind)} or None

    def attributes(self) -> dict[str, str]:
        """Return the node attributes with each plugin's name and version."""
        return {
            name.format(plugin.ref.id): value
            for plugin in self._plugins
            for name, value in (
                (PROVIDER_ATTRIBUTE, plugin.provider),
                (VERSION_ATTRIBUTE, plugin.version),
            )
            if value
        }

    def find(self, ref: PluginRef, kind: str) -> Plugin:
        """Return a healthy task of the plugin. Raises DefiniteError."""
        for plugin in reversed(self._plugins):
            if plugin.ref == ref and plugin.serves(kind) and plugin.info.healthy:
                return plugin
        raise DefiniteError(f'the node has no healthy {kind} plugin "{ref.id}"', status=503)

    async def call(
        self, plugin: Plugin, method: str, request: Message, timeout_s: float = CALL_TIMEOUT_S
    ) -> Message:
        """Call a method such as "Node/NodeGetInfo". Raises NomadError, with the request's secrets removed from the text."""
        try:
            return await self.host.call(plugin.socket, method, request, timeout_s)
        except StatusError as error:
            text, status = str(error), error.status
        for secret in sorted(_sensitive(request), key=len, reverse=True):
            # Replacing a very short secret inside other words would both garble the text and reveal it.
            edge = r"\b" if len(secret) < 6 and secret.isalnum() else ""
            text = re.sub(f"{edge}{re.escape(secret)}{edge}", REDACTED, text)
        kind = DefiniteError if status in _HTTP_STATUS else IndefiniteError
        raise kind(
            f'plugin "{plugin.ref.id}": {method.partition("/")[2]} failed: {text[:1000]}',
            status=_HTTP_STATUS.get(status, 502),
            grpc_status=status,
        )

    async def probe(self, plugin: Plugin) -> None:
        """Update the plugin's health. Its capabilities are read each time it becomes healthy."""
        try:
            if not (await self._query(plugin, "Identity/Probe")).get("ready", True):
                raise DefiniteError("the plugin reports that it is not ready")
            info = plugin.info if plugin.info.healthy else await self._fingerprint(plugin)
        except NomadError as error:
            info = replace(plugin.info, healthy=False, health_description=error.message[:MAX_TEXT])
        # Each report registers the node again, so an error text that keeps changing is rate limited.
        now_ns = self._clock.now_ns()
        is_due = now_ns - gotime.to_ns(plugin.info.update_time) > REPORT_INTERVAL_NS
        plugin.problem = "" if info.healthy else info.health_description
        if info.healthy != plugin.info.healthy or (is_due and info != plugin.info):
            plugin.info = replace(info, update_time=gotime.from_ns(now_ns))
            self._changed()

    async def _query(self, plugin: Plugin, method: str) -> Message:
        return await self.call(plugin, method, {}, PROBE_TIMEOUT_S)

    async def _capabilities(self, plugin: Plugin, method: str, kind: str) -> set[str]:
        listed = (await self._query(plugin, method)).get("capabilities", [])
        return {capability[kind].get("type", "") for capability in listed if kind in capability}

    async def _fingerprint(self, plugin: Plugin) -> CSIInfo:
        plugin_info = await self._query(plugin, "Identity/GetPluginInfo")
        plugin.provider = plugin_info.get("name", "")[:MAX_TEXT]
        plugin.version = plugin_info.get("vendor_version", "")[:MAX_TEXT]
        services = await self._capabilities(plugin, "Identity/GetPluginCapabilities", "service")
        has_controller = "CONTROLLER_SERVICE" in services
        controller = None
        if plugin.serves("controller") and has_controller:
            method = "Controller/ControllerGetCapabilities"
            controller = _controller_info(await self._capabilities(plugin, method, "rpc"))
        return replace(
            plugin.info,
            healthy=True,
            health_description="healthy",
            requires_controller_plugin=has_controller,
            requires_topologies="VOLUME_ACCESSIBILITY_CONSTRAINTS" in services,
            controller_info=controller,
            node_info=await self._node_info(plugin) if plugin.serves("node") else None,
        )

    async def _node_info(self, plugin: Plugin) -> CSINodeInfo:
        rpcs = await self._capabilities(plugin, "Node/NodeGetCapabilities", "rpc")
        node = await self._query(plugin, "Node/NodeGetInfo")
        segments: dict[str, str] = node.get("accessible_topology", {}).get("segments", {})
        texts = (node.get("node_id", ""), *segments, *segments.values())
        if not texts[0] or len(segments) > MAX_SEGMENTS or max(map(len, texts)) > MAX_TEXT:
            raise DefiniteError("NodeGetInfo returned an invalid node ID or topology")
        return CSINodeInfo(
            id=node["node_id"],
            max_volumes=int(node.get("max_volumes_per_node", 0)),
            accessible_topology=CSITopology(segments=segments) if segments else None,
            requires_node_stage_volume="STAGE_UNSTAGE_VOLUME" in rpcs,
            supports_stats="GET_VOLUME_STATS" in rpcs,
            supports_expand="EXPAND_VOLUME" in rpcs,
        )


def _controller_info(rpcs: set[str]) -> CSIControllerInfo:
    return CSIControllerInfo(
        supports_create_delete="CREATE_DELETE_VOLUME" in rpcs,
        supports_attach_detach="PUBLISH_UNPUBLISH_VOLUME" in rpcs,
        supports_list_volumes="LIST_VOLUMES" in rpcs,
        supports_get_capacity="GET_CAPACITY" in rpcs,
        supports_create_delete_snapshot="CREATE_DELETE_SNAPSHOT" in rpcs,
        supports_list_snapshots="LIST_SNAPSHOTS" in rpcs,
        supports_clone="CLONE_VOLUME" in rpcs,
        supports_read_only_attach="PUBLISH_READONLY" in rpcs,
        supports_expand="EXPAND_VOLUME" in rpcs,
        supports_list_volumes_attached_nodes="LIST_VOLUMES_PUBLISHED_NODES" in rpcs,
        supports_get="GET_VOLUME" in rpcs,
    )


def _sensitive(request: Message) -> Iterator[str]:
    """Yield the secrets and the mount flags with values, which plugins often repeat in their errors."""
    yield from filter(None, request.get("secrets", {}).values())
    capabilities: list[Any] = request.get("volume_capabilities", [])
    for capability in (*capabilities, request.get("volume_capability", {})):
        yield from (f for f in capability.get("mount", {}).get("mount_flags", []) if "=" in f)
