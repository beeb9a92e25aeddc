"""Client.OpenConnections: report what a job's tasks are connected to."""

import asyncio

from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.protection.guard import MemoryGuard
from nomadpy.agent.services.listeners import peers_of
from nomadpy.models.network.requests import NodeConnections, NodeConnectionsRequest, OpenConnections

_PEERS_PER_TASK = 10


async def open_connections(
    guard: MemoryGuard | None, _: object, request: NodeConnectionsRequest
) -> NodeConnections:
    """Inspect the tasks that have cgroups, which the guard follows."""
    tasks = guard.cgroups_of(request.namespace, request.job_ids) if guard else []

    def read() -> tuple[OpenConnections, ...]:
        return tuple(
            OpenConnections(job_id=job_id, peer=peer, count=count)
            for job_id, cgroups in tasks
            for pids in [list(filter(None, process.cgroup_pids(cgroups)))]
            for peer, count in peers_of(pids).most_common(_PEERS_PER_TASK)
        )

    return NodeConnections(connections=await asyncio.to_thread(read))
