"""Find what the jobs behind stuck requests are connected to, which is often what they are waiting for."""

from collections import Counter
from collections.abc import Collection

from nomadpy.feature_state.network.schema import VIRTUAL_ADDRESSES
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.network.requests import NodeConnectionsRequest, OpenConnections
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import requests as methods
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.observability.usage.fan_out import query_nodes
from nomadpy.state.reads import Reads

MAX_ROWS = 5
_NODE_TIMEOUT_S = 3.0


async def open_connections(
    core: Core, router: Router, namespace: str, routed_ids: Collection[str]
) -> list[OpenConnections]:
    """Return the most frequent outgoing connections of these jobs and the others in their stacks. This checks no permissions."""
    state = core.snapshot()
    stacks = {owning_stack(state.job(namespace, job_id)) for job_id in routed_ids}
    job_ids = {
        *routed_ids,
        *(job.id for stack in stacks if stack for job in stack_jobs(state, namespace, stack)),
    }
    node_ids = {
        alloc.node_id for job_id in job_ids for alloc in state.live_allocs_named(namespace, job_id)
    }
    counts: Counter[tuple[str, str]] = Counter()

    async def collect(node: Node, timeout_s: float) -> None:
        request = NodeConnectionsRequest(
            node_id=node.id, namespace=namespace, job_ids=tuple(sorted(job_ids))
        )
        reply = await router.call(methods.CLIENT_CONNECTIONS, request, timeout_s=timeout_s)
        for row in reply.connections:
            counts[row.job_id, _named(state, namespace, job_ids, row.peer)] += row.count

    nodes = [node for node_id in sorted(node_ids) if (node := state.node(node_id))]
    await query_nodes(core.clock, nodes, collect, timeout_s=_NODE_TIMEOUT_S)
    return [
        OpenConnections(job_id=job_id, peer=peer, count=count)
        for (job_id, peer), count in counts.most_common(MAX_ROWS)
    ]


def _named(state: Reads, namespace: str, job_ids: Collection[str], peer: str) -> str:
    """Replace the address with the name of a service in the namespace, if it has one."""
    host, _, port = peer.rpartition(":")
    virtual = state.rows(VIRTUAL_ADDRESSES).get(host)
    if virtual is not None and virtual.namespace == namespace:
        return f"{virtual.name}:{port}"
    rows = (row for job_id in sorted(job_ids) for row in state.services_by_job(namespace, job_id))
    matches = (row for row in rows if row.address == host and str(row.port) in ("0", port))
    return next((f"{row.job_id}:{port}" for row in matches), peer)
