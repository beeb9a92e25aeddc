"""Node.DrainProgress: report what a node drain is still waiting for."""

from nomadpy.models import calls
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.drain_progress import DrainProgress
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import nodes
from nomadpy.server.cluster.drains.drain_order import remaining, shown
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found, check_uuid
from nomadpy.server.kernel.reads.visibility import EVERYWHERE, visible_to
from nomadpy.state.engine.snapshot import Snapshot


class Drains:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(nodes.DRAIN_PROGRESS, self.progress)

    async def progress(self, context: CallContext, request: calls.Read) -> Answer:
        """List the allocations that the drain is waiting for, with reasons. Those in unreadable
        namespaces are only counted.
        """
        check_uuid(request.id, "node")
        visible = visible_to(context, EVERYWHERE, "namespace:read-job")

        def read(snapshot: Snapshot) -> Found:
            index = snapshot.table_index("nodes", "allocs")
            node = snapshot.node(request.id)
            if node is None:
                return Found(index=index, missing="node not found")
            strategy = node.drain_strategy
            pending = remaining(snapshot, node, now_ns=self._core.clock.now_ns())
            readable = [entry for entry in pending if visible.shows(entry.alloc)]
            progress = DrainProgress(
                node_id=node.id,
                draining=strategy is not None,
                deadline=strategy.force_deadline if strategy is not None else ZERO_TIME,
                allocations=[shown(entry, node) for entry in readable],
                hidden=len(pending) - len(readable),
            )
            return Found(index=index, value=progress)

        return await self._queries.answer(
            request.options, [("table", "nodes"), ("table", "allocs")], read
        )
