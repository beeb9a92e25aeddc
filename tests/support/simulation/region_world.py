"""Several regions on one simulated network."""

import asyncio
import functools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.region_caller import RegionCaller
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.server.server import Server
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.network import SimNetwork
from nomadpy.state.engine.snapshot import Snapshot
from tests.support import waiting

ROOT = "11111111-2222-4333-8444-555555555555"


class Region(SimCluster):
    @property
    def server(self) -> Server:
        """Any server that runs."""
        process = self.entropy.choice(self.live()).process
        assert process is not None
        return process.server

    @property
    def state(self) -> Snapshot:
        states = [server.process.store.snapshot() for server in self.servers if server.process]
        return max(states, key=lambda state: state.index)

    @property
    def hosts(self) -> list[str]:
        return [host.name for host in (*self.servers, *self.clients)]

    async def call(
        self, method: Method[Any, Any], /, *, to: str = "", token: str = ROOT, **fields: Any
    ) -> Any:
        kind = WriteOptions if method.where == "leader" else QueryOptions
        request = method.request(**{"options": kind(token=token), **fields})
        response = await (RegionCaller(self.server, to) if to else self.server).call(
            method, request
        )
        return msgspec.json.decode(response.body or b"null")

    async def ready(self) -> None:
        await until(lambda: self.leader() and self.state.cluster_metadata())

    async def restart(self, **settings: Any) -> None:
        self.settings.update(settings)
        for server in self.servers:
            await server.crash(power=True)
        for server in self.servers:
            await server.start()
        await self.ready()

    async def change_leader(self) -> None:
        await self.ready()
        leader = self.leader()
        assert leader is not None
        await leader.crash(power=self.entropy.choice([True, False]))
        await asyncio.sleep(self.entropy.uniform(0.5, 4))
        await leader.start()
        await self.ready()

    async def join(self, other: Region) -> None:
        await self.server.federation.join(other.servers[0].address)

    def cut_from(self, *others: Region) -> None:
        self.network.partition(self.hosts, [host for other in others for host in other.hosts])


until = functools.partial(waiting.until, seconds=90, every_s=0.1)


@asynccontextmanager
async def federation(
    count: int = 2,
    *,
    seed: int = 1,
    servers: int = 1,
    clients: int = 0,
    join: bool = True,
    replicate: bool = False,
    **settings: Any,
) -> AsyncIterator[list[Region]]:
    """East, west and north. replicate: east is authoritative."""
    names = ("east", "west", "north")[:count]
    network = SimNetwork(SeededEntropy(f"{seed}-network"))
    regions = [
        Region(seed, servers=servers, clients=clients, region=name, network=network)
        for name in names
    ]
    try:
        for region in regions:
            region.settings = {
                "federated_regions": tuple(name for name in names if name != region.region),
                "replicates_from": "east" if replicate and region.region != "east" else "",
                "replication_token": ROOT,
                "state_check_interval_s": 0,
                **settings,
            }
            await region.start()
        for region in regions:
            await region.ready()
        for region in regions[1:] if join else ():
            await region.join(regions[0])
        await asyncio.sleep(5)
        yield regions
        assert not [reason for region in regions for reason in region.broken]
    finally:
        for region in regions:
            await region.close()
