"""ClusterNetwork.CheckTunnels: have nodes ping each other through their tunnels, and report the pings that were lost."""

import asyncio
from collections.abc import Mapping, Sequence

from nomadpy.feature_state.network.node_subnets import node_subnet
from nomadpy.models import calls
from nomadpy.models.cluster.alerts import HostCheckRequest
from nomadpy.models.envelope import Answer
from nomadpy.models.network.overlay import NodeSubnet, TunnelCheck
from nomadpy.models.nodes.node import is_suspect
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import alerts, overlay
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.endpoint_base import Services, written

MAX_NODES = 40
"""Alerts cover the rest of a larger cluster."""
PEERS = 2
"""Each node pings its successors in a ring, so the cost grows linearly."""
TIMEOUT_S = 12.0


class TunnelChecks:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        services.router.register(overlay.CHECK_TUNNELS, self.check)

    async def check(self, _: CallContext, _request: calls.Read) -> Answer:
        """Return one result for each of the nodes that most recently joined or changed."""
        snapshot = self._core.snapshot()
        ready = (n for n in snapshot.nodes() if n.status == "ready" and not is_suspect(n))
        rows = [row for node in ready if (row := node_subnet(snapshot, node.id))]
        rows = sorted(rows, key=lambda row: -row.modify_index)[:MAX_NODES]
        names = {row.subnet: row.node_name for row in rows}
        async with asyncio.TaskGroup() as group:
            checks = [
                group.create_task(self._ping(row, peers, names), name="tunnel-check")
                for position, row in enumerate(rows)
                if (peers := [*rows[position + 1 :], *rows[:position]][:PEERS])
            ]
        results = sorted((check.result() for check in checks), key=lambda result: result.name)
        return written(results, snapshot.index)

    async def _ping(
        self, row: NodeSubnet, peers: Sequence[NodeSubnet], names: Mapping[str, str]
    ) -> TunnelCheck:
        request = HostCheckRequest(node_id=row.node_id, subnets=tuple(p.subnet for p in peers))
        try:
            async with asyncio.timeout(TIMEOUT_S):
                report = await self._router.call(alerts.CHECK_NODE, request)
        except (NomadError, TimeoutError) as error:
            return TunnelCheck(name=row.node_name, error=str(error) or "it did not respond")
        lost = [names[subnet] for subnet in report.unreachable if subnet in names]
        return TunnelCheck(name=row.node_name, unreachable=tuple(lost))
