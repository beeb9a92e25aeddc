"""Job.Logs: stream the logs of a job and its children from every client."""

import msgspec

from nomadpy.models.calls.job_logs import JobLogsRead
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.authorization import granted
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import job_logs
from nomadpy.runtime.errors import NotFoundError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.job_logs.fan_out import FanOut, Target
from nomadpy.server.workloads.job_logs.filters import node_request
from nomadpy.state.engine.snapshot import Snapshot


class JobLogs:
    """The RPC handler. It also serves jobs that have been purged."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        services.router.register_stream(job_logs.READ, self.read)

    async def read(self, context: CallContext, request: JobLogsRead, stream: Stream) -> None:
        """Raises InvalidRequestError for invalid filters, and NotFoundError if `node` matches no node."""
        node_query = node_request(request, self._core.clock.now_ns())
        if not request.options.allow_stale:
            await self._queries.consistent()
        namespace, job_id = node_query.namespace, node_query.job_id
        sees_nodes = granted(("node:read",), context.principal.rights)
        followed = _FollowedNodes(namespace, job_id, request.node)

        def plan(snapshot: Snapshot) -> tuple[list[Target], int, bool]:
            placed = {target.id for target in followed.at(snapshot)}
            # Servers forget allocations long before clients delete their logs, so any node may have some.
            targets = [
                Target(node.id, node.name, sees_nodes or node.id in placed)
                for node in snapshot.nodes()
                if _is_selected(node, request.node)
            ]
            namespace_row = (
                None if namespace == DEFAULT_NAMESPACE else snapshot.namespace(namespace)
            )
            exists = snapshot.job(namespace, job_id) is not None
            return targets, namespace_row.create_index if namespace_row else 0, exists

        # A snapshot must not outlive this call, because the stream can last for days.
        targets, created, exists = plan(self._core.snapshot())
        if request.node and not targets and sees_nodes:
            raise NotFoundError(f'no node has the name or ID prefix "{request.node}"')
        await FanOut(
            self._router,
            msgspec.structs.replace(node_query, min_create_index=created),
            stream,
            job_exists=exists,
            followed=(lambda: followed.at(self._core.snapshot())) if request.follow else None,
        ).run(targets)


class _FollowedNodes:
    """The nodes that have allocations of a job or its children."""

    def __init__(self, namespace: str, job_id: str, node: str) -> None:
        self._namespace = namespace
        self._job_id = job_id
        self._node = node
        self._index = -1
        self._targets: list[Target] = []

    def at(self, snapshot: Snapshot) -> list[Target]:
        """Return them as of a snapshot."""
        if snapshot.index != self._index:
            children = snapshot.jobs_by_parent(self._namespace, self._job_id)
            node_ids = {
                alloc.node_id
                for job_id in (self._job_id, *(child.id for child in children))
                for alloc in snapshot.allocs_of_job(self._namespace, job_id)
            }
            nodes = filter(None, map(snapshot.node, sorted(node_ids)))
            self._targets = [Target(n.id, n.name) for n in nodes if _is_selected(n, self._node)]
            self._index = snapshot.index
        return self._targets


def _is_selected(node: Node, name_or_prefix: str) -> bool:
    return node.name == name_or_prefix or node.id.startswith(name_or_prefix)
