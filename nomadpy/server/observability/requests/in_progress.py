"""Requests.InProgress: collect from the nodes what a stopping allocation is still serving."""

import asyncio

from nomadpy.models.network.requests import (
    InProgress,
    InProgressRequest,
    InstanceRequests,
    NodeInProgressRequest,
)
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import requests as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.observability.usage.fan_out import query_nodes

log = logs.get(__name__)

NODE_TIMEOUT_S = 2.0


class _Round:
    """One query to the nodes, for every caller that arrived while the previous one was running."""

    def __init__(self) -> None:
        self.requests: list[InProgressRequest] = []
        self.replies: dict[str, dict[str, InstanceRequests]] = {}
        self.unreachable: tuple[str, ...] | None = None
        """None until the round is complete."""


class RequestsInProgress:
    """Runs one round at a time, so that stopping many allocations does not multiply the calls to the nodes."""

    def __init__(self, core: Core, router: Router) -> None:
        self._core = core
        self._router = router
        self._next = _Round()
        self._lock = asyncio.Lock()

    async def query(self, _: CallContext, request: InProgressRequest) -> InProgress:
        """Report on one of the calling node's allocations."""
        snapshot = self._core.snapshot()
        node = known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        # The allocations of a purged job are gone before they have stopped.
        if alloc is not None and alloc.node_id != node.id:
            raise PermissionDeniedError
        joined = self._next
        joined.requests.append(request)
        async with self._lock:
            if joined is self._next:
                self._next = _Round()
            if joined.unreachable is None:
                joined.unreachable = await self._run(joined)
        nodes = {
            node_id: allocs[request.alloc_id]
            for node_id, allocs in joined.replies.items()
            if request.alloc_id in allocs
        }
        return InProgress(nodes=nodes, unreachable=joined.unreachable)

    async def _run(self, current: _Round) -> tuple[str, ...]:
        """Return the nodes that did not respond. Nothing waits for one that is already known to be silent."""
        alloc_ids = tuple(request.alloc_id for request in current.requests)
        wants_all = any(request.node_ids is None for request in current.requests)
        wanted = {node_id for request in current.requests for node_id in request.node_ids or ()}
        nodes = [
            node
            for node in self._core.snapshot().nodes()
            if (wants_all or node.id in wanted) and node.status == "ready" and not is_suspect(node)
        ]

        async def collect(node: Node, timeout_s: float) -> None:
            request = NodeInProgressRequest(node_id=node.id, alloc_ids=alloc_ids)
            reply = await self._router.call(
                methods.CLIENT_IN_PROGRESS, request, timeout_s=timeout_s
            )
            current.replies[node.id] = reply.allocs

        unreachable = await query_nodes(self._core.clock, nodes, collect, timeout_s=NODE_TIMEOUT_S)
        for node in unreachable:
            log.warning(
                "failed to count a node's requests in progress",
                node_id=node.node_id,
                error=node.error,
            )
        return tuple(node.node_id for node in unreachable)
