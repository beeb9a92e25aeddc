"""A simulated node's host volumes.

They survive agent crashes and power loss. Creating one takes time and sometimes fails.
"""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.models.calls import (
    ClientHostVolumeCreateReply,
    ClientHostVolumeCreateRequest,
    ClientHostVolumeDeleteReply,
    ClientHostVolumeDeleteRequest,
)
from nomadpy.models.nodes.host_volume import PLUGIN_ATTRIBUTE
from nomadpy.models.nodes.node import HostVolumeInfo, Node
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import client
from nomadpy.runtime.entropy import Entropy, SeededEntropy
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError

PLUGIN = "sim"
FAILURES = 0.1
"""The probability that a plugin call fails."""


class NodeVolumes:
    """The volumes of one node, by name."""

    def __init__(self) -> None:
        self.offered: dict[str, HostVolumeInfo] = {}
        self._entropy: Entropy = SeededEntropy("volumes")
        self._changed: Callable[[], None] = lambda: None

    def serve(self, dispatcher: Dispatcher, entropy: Entropy, changed: Callable[[], None]) -> None:
        """Register the RPC handlers for the current agent process."""
        self._entropy, self._changed = entropy, changed
        dispatcher.register(client.CREATE_VOLUME, self._create)
        dispatcher.register(client.DELETE_VOLUME, self._delete)

    def with_volumes(self, node: Node) -> Node:
        """Return the node with its volumes, for registration."""
        return msgspec.structs.replace(
            node,
            host_volumes=dict(self.offered) or None,
            attributes={**(node.attributes or {}), PLUGIN_ATTRIBUTE.format(PLUGIN): "1"},
        )

    async def _create(
        self, _: object, request: ClientHostVolumeCreateRequest
    ) -> ClientHostVolumeCreateReply:
        await asyncio.sleep(self._entropy.uniform(0.05, 2.0))
        existing = self.offered.get(request.name)
        if existing is not None and existing.id != request.id:
            raise DefiniteError(f"the node has a volume {request.name} already: {existing.id}")
        if existing is None and self._entropy.uniform(0, 1) < FAILURES:
            raise InvalidRequestError("the plugin failed")
        path = f"/volumes/{request.id}"
        self.offered[request.name] = HostVolumeInfo(
            name=request.name, path=path, read_only=False, id=request.id
        )
        self._changed()
        return ClientHostVolumeCreateReply(
            volume_name=request.name, volume_id=request.id, host_path=path, capacity_bytes=1
        )

    async def _delete(
        self, _: object, request: ClientHostVolumeDeleteRequest
    ) -> ClientHostVolumeDeleteReply:
        await asyncio.sleep(self._entropy.uniform(0.05, 0.5))
        existing = self.offered.get(request.name)
        if existing is not None and existing.id == request.id:
            del self.offered[request.name]
            self._changed()
        return ClientHostVolumeDeleteReply(volume_name=request.name, volume_id=request.id)
