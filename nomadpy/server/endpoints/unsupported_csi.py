"""CSIVolume.* and CSIPlugin.*. CSI is unsupported, so these return empty lists or errors.

CLIs and UIs that query every resource type still get responses they understand.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.replies import CSISnapshotListResponse, CSIVolumeListExternalResponse
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import DefiniteError
from nomadpy.server.endpoints.base import Services
from nomadpy.server.reads import filter_expression
from nomadpy.server.reads.query import Found

INDEX = 1
"""The index of a table that was never written. With 0, a blocking query would spin instead of
waiting.
"""


class Absent:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        register = services.router.register
        for method in (csi.LIST, csi.LIST_PLUGINS):
            register(method, self._answer([]))
        register(csi.LIST_EXTERNAL, self._answer(CSIVolumeListExternalResponse(volumes=[])))
        register(csi.LIST_SNAPSHOTS, self._answer(CSISnapshotListResponse(snapshots=[])))
        register(csi.GET, self._answer(None, missing="volume not found"))
        register(csi.GET_PLUGIN, self._answer(None, missing="plugin not found"))
        register(csi.REGISTER, self.refuse_volume)
        register(csi.UNPUBLISH, self.refuse_volume)

    def _answer(
        self, value: Any, missing: str = ""
    ) -> Callable[[CallContext, calls.Read], Awaitable[Answer]]:
        """Return a handler with a constant response. A blocking query waits until it times out."""

        async def handler(_: CallContext, request: calls.Read) -> Answer:
            if request.options.filter:
                filter_expression.parse(request.options.filter)
            found = Found(index=INDEX, value=value, missing=missing)
            return await self._queries.answer(request.options, [], lambda _: found)

        return handler

    async def refuse_volume(self, _: CallContext, _request: calls.Write) -> Answer:
        """Reject the request, because no CSI plugin can exist."""
        raise DefiniteError(
            "CSI volumes are not supported; use dynamic host volumes, which a node plugin can "
            "create on any storage (/v1/volume/host/create, or `volume create` with type = "
            '"host")',
            status=501,
        )
