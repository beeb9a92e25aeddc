"""Collect what only agents can measure: their disks, clocks, certificates and tunnels."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from nomadpy.feature_state.network.node_subnets import node_subnet
from nomadpy.models.cluster.alerts import HostCheckRequest, HostReport
from nomadpy.rpc.methods import alerts as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND
from nomadpy.server.alerts.host_checks import responds
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.problems import HostState

log = logs.get(__name__)

INTERVAL_S = 30.0
HOSTS_PER_S = 20
TIMEOUT_S = 20.0
_INTERACTIVE_TIMEOUT_S = 5.0
TUNNEL_PEERS = 3
"""Each node pings its successors in a ring, so the cost grows linearly."""

_Query = Callable[[], Awaitable[HostReport]]


class HostPoller:
    """`hosts` has the last round's reports by host name."""

    def __init__(self, services: Services) -> None:
        self.hosts: dict[str, HostState] = {}
        self._core = services.core
        self._router = services.router
        self._members = services.members

    async def run(self) -> None:
        """Poll until canceled."""
        self.hosts = {}
        while True:
            await asyncio.sleep(INTERVAL_S)
            self.hosts = await self._poll_all(self._queries(TUNNEL_PEERS), TIMEOUT_S)

    async def latest(self) -> dict[str, HostState]:
        """Query the hosts now, or return the last round's reports if there are too many to wait for."""
        queries = self._queries(0)
        if len(queries) > 2 * HOSTS_PER_S:
            return self.hosts
        return await self._poll_all(queries, _INTERACTIVE_TIMEOUT_S)

    async def _poll_all(self, queries: dict[str, _Query], timeout_s: float) -> dict[str, HostState]:
        polls = {}
        async with asyncio.TaskGroup() as group:
            for name, query in queries.items():
                polls[name] = group.create_task(
                    self._poll(name, query, timeout_s), name="host-check"
                )
                await asyncio.sleep(1 / HOSTS_PER_S)
        return {name: host for name, poll in polls.items() if (host := poll.result())}

    def _queries(self, tunnel_peers: int) -> dict[str, _Query]:
        state, router = self._core.snapshot(), self._router
        queries: dict[str, _Query] = {
            member.hello.name: partial(
                router.call_at, member.hello.rpc, methods.CHECK_SERVER, HostCheckRequest()
            )
            for member in self._members.all()
            if member.status == "alive"
        }
        queries[self._core.settings.name] = partial(
            router.call, methods.CHECK_SERVER, HostCheckRequest()
        )
        # Simulated nodes have no kernel, and no host to check.
        nodes = [
            node
            for node in state.nodes()
            if responds(node) and "kernel.version" in (node.attributes or ())
        ]
        ring = [node_subnet(state, node.id) for node in nodes] * 2
        for position, node in enumerate(nodes, start=1):
            peers = ring[position : position + min(tunnel_peers, len(nodes) - 1)]
            request = HostCheckRequest(
                node_id=node.id, subnets=tuple(row.subnet for row in peers if row)
            )
            queries[node.name] = partial(router.call, methods.CHECK_NODE, request)
        return queries

    async def _poll(self, name: str, query: _Query, timeout_s: float) -> HostState | None:
        sent_ns = self._core.clock.now_ns()
        try:
            async with asyncio.timeout(timeout_s):
                report = await query()
        except (NomadError, TimeoutError) as error:
            log.debug("failed to check host", host=name, error=str(error))
            return None
        skew_ns = max(sent_ns - report.time, report.time - self._core.clock.now_ns(), 0)
        return HostState(report, skew_ns / SECOND)
