"""Inject a seeded sequence of crashes, power cuts, partitions and lost heartbeats, and heal each one."""

import asyncio
from collections.abc import AsyncIterator

import msgspec

from nomadpy.fsm.formats import OWN
from nomadpy.models.calls import NodeDrainWrite, Read, Write
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import nodes, operator
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.server.server import Server
from nomadpy.simulator.cluster import SimClient, SimCluster, SimServer

KINDS = (
    "kill-server",
    "kill-leader",
    "power-server",
    "power-all-servers",
    "partition-server",
    "isolate-leader",
    "one-way",
    "kill-agent",
    "power-agent",
    "cut-agent",
    "slow-links",
    "drain-node",
    "replace-server",
    "transfer-leadership",
    "restore-snapshot",
    "restore-snapshot",
)
SAVES = 0.25
"""The probability that an operator saves a snapshot before a fault."""
UPGRADE = "upgrade-server"
DOWNGRADE = "downgrade-server"
FINALIZE = "finalize-upgrade"
"""These three are added to KINDS when the servers start on an earlier version."""
FINALIZE_ATTEMPTS = 200

SNAPSHOT_TIMEOUT_S = 30.0
CALL_TIMEOUT_S = 5.0


class Faults:
    """Injects faults one after another. `heal` ends them all."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self.done: list[str] = []
        self._saved = b""
        self.unanswered_restore = False
        self._may_be_finalized = cluster.first_formats == OWN

    async def run(self, stop: asyncio.Event) -> None:
        """Inject faults until `stop` is set. Anything that a fault takes down comes back after a delay."""
        while not stop.is_set():
            await asyncio.sleep(self._entropy.uniform(1.0, 7.0))
            if stop.is_set():
                return
            if not self._saved or self._entropy.uniform(0, 1) < SAVES:
                await self._save()
            kind = self._entropy.choice([*KINDS, *self._upgrade_kinds()])
            self.done.append(kind)
            await self._inject(kind)

    async def heal(self) -> None:
        """Restart every stopped host and restore every link."""
        self._cluster.network.heal()
        for server in self._cluster.servers:
            if server.process is None:
                await server.start()
        for server in self._cluster.servers:
            # The operator finishes the upgrade, one server at a time.
            if server.old:
                await server.upgrade()
                await asyncio.sleep(2.0)
        for client in self._cluster.clients:
            if not client.alive:
                client.start()
        if self._cluster.first_formats != OWN:
            for _ in range(FINALIZE_ATTEMPTS):
                if await self._finalize():
                    break
                await asyncio.sleep(0.5)

    def _upgrade_kinds(self) -> list[str]:
        """Return the steps that an operator can take now, each repeated according to its weight."""
        if self._may_be_finalized:
            return [UPGRADE] * 12 if any(s.old for s in self._cluster.servers) else []
        old = sum(server.old for server in self._cluster.servers)
        kinds = [UPGRADE] * 12 + [FINALIZE] if old else [FINALIZE] * 12
        return kinds + [DOWNGRADE] * 5 if old < len(self._cluster.servers) else kinds

    async def _finalize(self) -> bool:
        """Request finalization, and return whether it was confirmed. Only a rejection leaves a downgrade safe."""
        cluster = self._cluster
        formats = [s.process.store.snapshot().log_format() for s in cluster.servers if s.process]
        if not self._may_be_finalized and max(formats, default=0) > cluster.first_formats[1]:
            cluster.broken.append("the log format rose before the upgrade was finalized")
        try:
            await cluster.request(
                self._entropy, operator.FINALIZE, Write(), within_s=CALL_TIMEOUT_S
            )
        except ConflictError:
            return False
        except NomadError, TimeoutError:
            self._may_be_finalized = True
            return False
        # A leader that runs the earlier version confirms that it has nothing to finalize.
        self._may_be_finalized |= not any(server.old for server in cluster.servers)
        return True

    async def _inject(self, kind: str) -> None:
        cluster, entropy = self._cluster, self._entropy
        leader = cluster.leader() or entropy.choice(cluster.servers)
        server = entropy.choice(cluster.servers)
        client = entropy.choice(cluster.clients)
        if kind in ("kill-server", "kill-leader", "power-server"):
            victim = leader if kind == "kill-leader" else server
            await self._crash_server(victim, power=kind == "power-server")
        elif kind == "power-all-servers":
            for member in cluster.servers:
                await member.crash(power=True)
            await asyncio.sleep(entropy.uniform(0.1, 2.0))
            for member in cluster.servers:
                if member.process is None:
                    await member.start()
        elif kind in ("partition-server", "isolate-leader"):
            isolated = leader if kind == "isolate-leader" else server
            others = [h for h in self._hosts() if h != isolated.name]
            cluster.network.partition([isolated.name], others)
            await asyncio.sleep(entropy.uniform(1.0, 12.0))
            cluster.network.heal()
        elif kind == "one-way":
            other = entropy.choice([h for h in self._hosts() if h != server.name])
            cluster.network.block(server.name, other)
            await asyncio.sleep(entropy.uniform(1.0, 10.0))
            cluster.network.heal()
        elif kind in ("kill-agent", "power-agent"):
            await self._crash_client(client, power=kind == "power-agent")
        elif kind == "cut-agent":
            cluster.network.partition([client.name], [h for h in self._hosts() if h != client.name])
            await asyncio.sleep(entropy.uniform(1.0, 20.0))
            cluster.network.heal()
        elif kind == "drain-node":
            await self._drain(client)
        elif kind == "replace-server":
            await self._replace(server)
        elif kind == "transfer-leadership":
            request = Write(id=server.id)
            await self._request(operator.TRANSFER_LEADERSHIP, request)
        elif kind == UPGRADE:
            await entropy.choice([s for s in cluster.servers if s.old]).upgrade()
        elif kind == DOWNGRADE:
            upgraded = [s for s in cluster.servers if not s.old]
            await entropy.choice(upgraded).upgrade(cluster.first_formats)
        elif kind == FINALIZE:
            await self._finalize()
        elif kind == "restore-snapshot":
            await self._restore()
        elif kind == "slow-links":
            for member in cluster.servers:
                cluster.network.slow(server.name, member.name, (0.05, 0.4))
            await asyncio.sleep(entropy.uniform(1.0, 6.0))
            cluster.network.heal()

    async def _save(self) -> None:
        """Save a snapshot, and keep it if the download completed."""
        server = self._any_live()
        if server is None:
            return
        try:
            async with asyncio.timeout(SNAPSHOT_TIMEOUT_S):
                async with server.open(operator.SNAPSHOT_SAVE, Read()) as stream:
                    pieces = [piece async for piece in _received(stream)]
        except NomadError, TimeoutError, OSError:
            return
        self._saved = b"".join(pieces[1:])

    async def _restore(self) -> None:
        """Restore the latest saved snapshot. The outcome may be unknown."""
        server, leader = self._any_live(), self._cluster.leader()
        if server is None or leader is None or leader.process is None or not self._saved:
            return
        try:
            async with asyncio.timeout(SNAPSHOT_TIMEOUT_S):
                async with server.open(operator.SNAPSHOT_RESTORE, Write()) as stream:
                    await stream.send(self._saved)
                    await stream.finish()
                    await stream.receive()
        except NomadError, TimeoutError, OSError:
            self.done.append("restore-snapshot-unanswered")
            self.unanswered_restore = True

    def _any_live(self) -> Server | None:
        live = self._cluster.live()
        process = self._entropy.choice(live).process if live else None
        return None if process is None else process.server

    async def _drain(self, client: SimClient) -> None:
        """Try to drain a node."""
        spec = DrainSpec(deadline=int(self._entropy.uniform(1.0, 20.0) * 1e9))
        await self._request(nodes.DRAIN, NodeDrainWrite(node_id=client.node_id, spec=spec))

    async def _replace(self, server: SimServer) -> None:
        """Destroy a host and its disk while all others are healthy. Either the operator or the leader removes it."""
        cluster = self._cluster
        expected = {s.id for s in cluster.servers}
        for member in cluster.servers:
            votes = {} if member.process is None else dict(member.process.raft.peers())
            if {peer.id for peer, voter in votes.items() if voter} != expected:
                return
        lost = server.id
        await server.lose_disk()
        await asyncio.sleep(self._entropy.uniform(0.2, 8.0))
        if self._entropy.uniform(0, 1) < 0.5:
            await self._request(operator.REMOVE_PEER, Write(id=lost))
        if server.process is None:
            await server.start()

    async def undrain(self) -> str:
        """Make every node eligible again. Returns what is still pending, or "" when done."""
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            return "no leader"
        for node in leader.process.store.snapshot().nodes():
            if node.drain_strategy is not None or node.scheduling_eligibility != "eligible":
                # A node stays ineligible after its drain until it is explicitly marked eligible.
                request = NodeDrainWrite(node_id=node.id, spec=None, mark_eligible=True)
                await self._request(nodes.DRAIN, request)
                return f"{node.name} is drained"
        return ""

    async def _request[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> None:
        if not self._cluster.live():
            return
        try:
            await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)
        except NomadError, TimeoutError:
            # This is a fault in itself: the operator does not know the outcome.
            self.done.append(f"{method}-unanswered")

    async def _crash_server(self, server: SimServer, *, power: bool) -> None:
        await server.crash(power=power)
        await asyncio.sleep(self._entropy.uniform(0.2, 8.0))
        if server.process is None:
            await server.start()

    async def _crash_client(self, client: SimClient, *, power: bool) -> None:
        await client.crash(power=power)
        await asyncio.sleep(self._entropy.uniform(0.5, 15.0))
        if not client.alive:
            client.start()

    def _hosts(self) -> list[str]:
        cluster = self._cluster
        return [s.name for s in cluster.servers] + [c.name for c in cluster.clients]


async def _received(stream: Stream) -> AsyncIterator[bytes]:
    while (piece := await stream.receive()) is not None:
        yield piece
