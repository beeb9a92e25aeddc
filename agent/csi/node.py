"""A client's CSI components, and the controller calls that it makes for the servers."""

import asyncio
import posixpath
import weakref
from collections.abc import Callable

from nomadpy.agent.csi.host import PluginHost, directory_name
from nomadpy.agent.csi.mounts import Allocations, NodeMounts
from nomadpy.agent.csi.plugins import NodePlugins
from nomadpy.models import calls
from nomadpy.models.csi.plugin import PluginRef
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import csi
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy

SERVER_TIMEOUT_S = 15.0
CHECK_TIMEOUT_S = 5.0


class NodeCSI:
    """Does nothing until a job runs a plugin on the node."""

    def __init__(
        self,
        caller: Caller,
        host: PluginHost,
        *,
        sockets_dir: str,
        mounts_dir: str,
        credentials: Callable[[], tuple[str, str]],
        allocations: Callable[[], Allocations],
        changed: Callable[[], None],
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        """credentials: the node's ID and secret. changed: called when the node's plugins or their health change."""
        self._caller = caller
        self._sockets_dir = sockets_dir
        self._mounts_dir = mounts_dir
        self._credentials = credentials
        self._locks: weakref.WeakValueDictionary[object, asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )
        self.plugins = NodePlugins(host, clock, changed)
        self.mounts = NodeMounts(self.plugins, allocations, self._claim, entropy, self.root_of)

    def root_of(self, plugin: PluginRef) -> str:
        """Return the directory for a plugin's mounts, which outlives its tasks. No other plugin can see it."""
        return posixpath.join(self._mounts_dir, directory_name(*plugin))

    def socket_directory(self, alloc_id: str, task: str) -> str:
        """Return the directory for a task's socket. The name is short because socket paths are limited to 107 bytes."""
        return posixpath.join(self._sockets_dir, directory_name(alloc_id, task, "")[1:])

    async def call_controller(
        self, _context: object, request: calls.CSIControllerCall
    ) -> calls.CSIControllerReply:
        """Call a controller plugin on this node."""
        ref = PluginRef(request.plugin_namespace, request.plugin_id)
        plugin, method = self.plugins.find(ref, "controller"), f"Controller/{request.method}"
        if request.step is None:
            reply = await self.plugins.call(plugin, method, request.payload)
            return calls.CSIControllerReply(payload=reply)
        # A delayed call from a former leader must not undo a later attach or detach.
        async with self._locks.setdefault(request.step.key[:2], asyncio.Lock()):
            await self._caller.call(csi.CHECK_STEP, request.step, timeout_s=CHECK_TIMEOUT_S)
            reply = await self.plugins.call(plugin, method, request.payload)
        return calls.CSIControllerReply(payload=reply)

    async def check_plugin(self, alloc_id: str) -> None:
        """Raise ConflictError if the allocation must not act as a plugin, or another NomadError if that is unknown."""
        node_id, secret_id = self._credentials()
        request = calls.CSIPluginCheck(node_id=node_id, secret_id=secret_id, alloc_id=alloc_id)
        await self._caller.call(csi.CHECK_PLUGIN, request, timeout_s=SERVER_TIMEOUT_S)

    async def _claim(
        self, alloc_id: str, name: str, mounted_by: list[str], known_reason: str
    ) -> calls.CSIClaimReply:
        node_id, secret_id = self._credentials()
        request = calls.CSIClaimRequest(
            node_id=node_id,
            secret_id=secret_id,
            alloc_id=alloc_id,
            name=name,
            mounted_by=mounted_by,
            known_reason=known_reason,
        )
        return await self._caller.call(csi.CLAIM, request, timeout_s=SERVER_TIMEOUT_S)
