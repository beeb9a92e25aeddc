"""Job.Graph: job dependencies, and a job's dispatch queue."""

import msgspec

from nomadpy.models.calls import Read
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.jobs.job_graph import GraphNode
from nomadpy.rpc.authorization import granted
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.server.workloads.jobs.graph import graph_of_job, graph_of_jobs
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

_NAMES = ("jobs", "allocs", "evals", "deployments", "services", "queued_children")
_TABLES: list[Key] = [("table", name) for name in _NAMES]


class JobGraphs:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        self._long_work = services.long_work
        self._health = health_cache(services)
        services.router.register(jobs.GRAPH, self.graph)

    async def graph(self, context: CallContext, request: Read) -> Answer:
        """Return the graph for one job (flags: job), or for all dependent jobs in one or all
        namespaces.
        """
        permissions, needs = context.principal.rights, context.needs
        namespace, job_id = request.options.namespace, request.flags.get("job", "")

        def can_read(name: str) -> bool:
            return granted(needs, permissions, name)

        def build_graph(snapshot: Snapshot) -> Found:
            index = snapshot.table_index(*_NAMES)
            if not job_id:
                requested = None if namespace == ALL_NAMESPACES else namespace
                return Found(index=index, value=graph_of_jobs(snapshot, requested, can_read))
            graph = graph_of_job(snapshot, (namespace, job_id), can_read)
            if not graph.edges and snapshot.job(namespace, job_id) is None:
                return Found(index=index, missing="job not found")
            return Found(index=index, value=graph)

        def reached(snapshot: Snapshot) -> Found:
            return Found(index=snapshot.table_index(*_NAMES), value=snapshot)

        # Block like a read. A large graph is built off the event loop.
        snapshot = (await self._queries.find(request.options, _TABLES, reached)).value
        response = await self._long_work.do(lambda: build_graph(snapshot))
        if response.value is not None:
            nodes = tuple(
                [self._with_health(snapshot, node) async for node in in_steps(response.value.nodes)]
            )
            response = Found(
                index=response.index, value=msgspec.structs.replace(response.value, nodes=nodes)
            )
        options = msgspec.structs.replace(request.options, min_index=0)
        return await self._queries.answer(options, _TABLES, lambda _: response)

    def _with_health(self, snapshot: Snapshot, node: GraphNode) -> GraphNode:
        # A job that the caller cannot read has no state.
        job = snapshot.job(node.namespace, node.job_id) if node.state else None
        if job is None:
            return node
        return msgspec.structs.replace(node, health=self._health.of(snapshot, job))
