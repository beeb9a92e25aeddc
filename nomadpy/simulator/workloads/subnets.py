"""Hosts that join and leave a nearly full cluster network, and the invariant that no two of them use one subnet."""

import asyncio
import contextlib

import msgspec
from msgspec.structs import replace

from nomadpy.agent.overlay.peers import PeerTable
from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import nodes, overlay
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimCluster, make_node
from nomadpy.simulator.workloads.jobs import CALL_TIMEOUT_S

HOSTS = 5
NETWORK = ClusterNetwork(enabled=True, cidr="10.160.0.0/22", service_cidr="10.159.0.0/24")
"""Fewer subnets than hosts, so that each one is reassigned as soon as the servers allow it."""


class SubnetUsers:
    """A host keeps using its subnet after it was purged, until it shuts down. Only then does the operator release it."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self._users: dict[str, str] = {}
        self._node_ids: list[str] = []
        self.violation = ""

    async def run(self, stop: asyncio.Event) -> None:
        """Replace hosts until `stop` is set."""

        async def replace_hosts(number: int) -> None:
            while not stop.is_set():
                await self._call(overlay.CONFIGURE, calls.ClusterNetworkWrite(config=NETWORK))
                await self._live(number, stop)

        await asyncio.gather(*map(replace_hosts, range(HOSTS)))

    async def remove_nodes(self) -> None:
        """Purge the nodes that a fault or a restore left behind."""
        for node_id in self._node_ids:
            await self._purge(node_id)

    async def _live(self, number: int, stop: asyncio.Event) -> None:
        entropy = self._entropy
        node = make_node(f"host-n{number}", entropy.uuid(), entropy.uuid(), entropy)
        node = replace(node, datacenter="no-jobs", status="ready")
        self._node_ids.append(node.id)
        table, subnet = PeerTable(), ""
        # The second round is a node that comes back after it was purged.
        for _ in range(entropy.choice([1, 2])):
            if stop.is_set():
                break
            subnet = await self._join(node, table, subnet)
            await asyncio.sleep(entropy.uniform(0.1, 0.5))
            await self._purge(node.id)
            await asyncio.sleep(entropy.uniform(0.1, 1.5))
        if subnet:
            self._users.pop(subnet, None)
            release = calls.SubnetReleaseWrite(subnets=[subnet], options=self._options())
            await self._call(overlay.RELEASE, release)

    async def _join(self, node: Node, table: PeerTable, in_use: str) -> str:
        await self._call(nodes.REGISTER, calls.NodeRegister(node=node))
        claim = calls.SubnetClaimRequest(
            node_id=node.id,
            secret_id=node.secret_id,
            endpoint=Endpoint(address="192.0.2.1", vxlan=True),
            in_use=in_use,
        )
        await self._call(overlay.CLAIM, claim)
        options = QueryOptions(min_index=table.index, wait_ns=10**9, allow_stale=bool(table.index))
        update = await self._call(
            overlay.CHANGES,
            calls.NetworkChangesRequest(node_id=node.id, secret_id=node.secret_id, options=options),
        )
        if update is not None and update.index > table.index:
            table.apply(update)
        assigned = table.of_node(node.id)
        if assigned is None:
            return in_use
        if in_use and assigned.subnet != in_use:
            self.violation = f"{node.name} moved from {in_use} to {assigned.subnet}"
        if self._users.setdefault(assigned.subnet, node.id) != node.id:
            self.violation = f"two hosts use {assigned.subnet}"
        return assigned.subnet

    async def _purge(self, node_id: str) -> None:
        await self._call(nodes.PURGE, calls.Write(id=node_id, options=self._options()))

    def _options(self) -> WriteOptions:
        return WriteOptions(request_id=self._entropy.uuid())

    async def _call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> R | None:
        with contextlib.suppress(TimeoutError, NomadError):
            return await self._cluster.request(
                self._entropy, method, request, within_s=CALL_TIMEOUT_S
            )
        return None
