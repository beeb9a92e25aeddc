"""Run one seed in which hosts are rolled back to disk snapshots, cloned and migrated.

Invariants: no acknowledged write is lost; no term has two leaders; and while the original is alive, a copy runs no task,
receives no log entry, casts no vote, and does not take over the original's address.
"""

import asyncio
import contextlib
import copy
import itertools
from collections.abc import Callable

from nomadpy.daemon.identity.claimant import Claimant
from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.fsm.commands import NamespaceUpsert
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.machines import IdentityClaim, machine_of
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import jobs
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster, SimServer, machine_named
from nomadpy.simulator.disk import MemoryFiles
from nomadpy.simulator.invariants import ViolationError, Watch, until
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.scenario import Verdict

_SETTLE_S = 120.0
_COPY_LIFETIME_S = 20
_TASK = {"Name": "db", "Driver": "mock_driver", "Config": {}}
_JOB = {"ID": "db", "Type": "system", "TaskGroups": [{"Name": "db", "Tasks": [_TASK]}]}


def run_disk_seed(
    seed: int, *, servers: int = 3, clients: int | None = None, trouble_s: float | None = None
) -> Verdict:
    """Run one seed and return its result. Every fault runs at least once."""
    return virtual.run(lambda: _Scenario(seed, servers, clients or 1).run(trouble_s or 1.0))


class _Scenario:
    def __init__(self, seed: int, servers: int, clients: int) -> None:
        self._rng = SeededEntropy(f"{seed}-disks")
        self._cluster = SimCluster(seed, servers=servers, clients=clients, make_client=RealClient)
        self._watch = Watch(self._cluster)
        self._cluster.wire = self._watch.attach
        self._numbers = itertools.count(100)
        self._acknowledged: list[str] = []

    async def run(self, trouble_s: float) -> Verdict:
        cluster = self._cluster
        loop = asyncio.get_running_loop()
        verdict = Verdict(seed=cluster.seed)
        faults = [self._clone_client, self._migrate_client]
        if cluster.server_count > 1:
            faults += [self._roll_back, self._roll_back_sole_follower]
            faults += [self._clone_server, self._migrate_server]
        try:
            await self._start()
            end_s = loop.time() + trouble_s
            while loop.time() < end_s:
                self._rng.shuffle(faults)
                for fault in faults:
                    verdict.faults.append(fault.__name__.strip("_").replace("_", "-"))
                    await fault()
                    await self._settle()
        except ViolationError as error:
            verdict.violation = str(error)
        finally:
            await cluster.close()
        verdict.seconds = loop.time()
        verdict.entries = self._watch.entries
        verdict.acknowledged = len(self._acknowledged)
        return verdict

    async def _start(self) -> None:
        for client in self._clients():
            client.calm_down()
        await self._cluster.start()
        self._cluster.tasks.start(self._write_forever(), name="ledger")
        await self._until(lambda: self._acknowledged, "the first write")
        await self._leader().server.call(jobs.REGISTER, calls.JobWrite(job=_JOB))
        await self._settle()

    # -- faults --

    async def _roll_back(self) -> None:
        """Roll back any number of servers but one at the same time, once or twice."""
        servers = list(self._cluster.servers)
        self._rng.shuffle(servers)
        victims = servers[: self._rng.choice(range(1, len(servers)))]
        images = await self._images(victims)
        for _ in range(self._rng.choice((1, 2))):
            await self._boot_from(victims, copy.deepcopy(images))
            await self._settle()

    async def _boot_from(self, victims: list[SimServer], images: list[MemoryFiles]) -> None:
        for victim in victims:
            await victim.crash(power=True)
        if len(victims) > self._cluster.server_count // 2:
            # Their last write may not have reached any other disk.
            self._acknowledged.pop()
        await asyncio.sleep(self._rng.uniform(0.0, 20.0))
        for victim, image in zip(victims, images, strict=True):
            victim.files = image
            await victim.start()

    async def _roll_back_sole_follower(self) -> None:
        """Roll back a follower that completed the majority, while the other servers with those writes are off."""
        cluster = self._cluster
        leader = cluster.leader()
        servers = sorted(cluster.servers, key=lambda server: server is not leader)
        quorum = len(servers) // 2 + 1
        majority = servers[:quorum]
        victim = majority[-1]
        (image,) = await self._images([victim])
        cluster.network.partition([s.name for s in majority], [s.name for s in servers[quorum:]])
        await self._until_written()
        for server in majority:
            await server.crash(power=True)
        cluster.network.heal()
        victim.files = image
        await victim.start()
        await asyncio.sleep(self._rng.uniform(15.0, 30.0))
        for server in majority[:-1]:
            await server.start()

    async def _clone_server(self) -> None:
        original = self._rng.choice(self._cluster.servers)
        (image,) = await self._images([original])
        clone = self._server_from(original, image)
        if not await self._holder_at_boot(clone, original):
            raise ViolationError(f"a copy of {original.name} was allowed to start")
        # It would also start if its network came up late.
        await clone.start()
        assert clone.process is not None
        journal = clone.process.raft.journal
        copied = (journal.last_index, journal.term, journal.vote)
        if others := [s for s in self._cluster.servers if s is not original][1:]:
            await others[0].crash(power=False)
            await others[0].start()
        await asyncio.sleep(_COPY_LIFETIME_S)
        if (journal.last_index, journal.term, journal.vote) != copied:
            raise ViolationError(f"a copy of {original.name} took part in Raft")
        await clone.crash(power=True)

    async def _migrate_server(self) -> None:
        servers = self._cluster.servers
        original = self._rng.choice(servers)
        await original.crash(power=True)
        moved = self._server_from(original, original.files)
        if await self._holder_at_boot(moved, original):
            raise ViolationError(f"{original.name} was quarantined after a migration")
        servers[servers.index(original)] = moved
        await moved.start()

    async def _clone_client(self) -> None:
        original = self._rng.choice(self._clients())
        clone = self._client_from(original)
        clone.start()
        for _ in range(_COPY_LIFETIME_S):
            await asyncio.sleep(1.0)
            node = self._leader().store.snapshot().node(original.node_id)
            if clone.running or node is None or machine_of(node) != original.config.machine:
                raise ViolationError(f"a copy of {original.name} took over its node")
        await clone.crash(power=True)

    async def _migrate_client(self) -> None:
        """Boot several machines from the image of a host that is gone, as an autoscaling group does."""
        original = self._rng.choice(self._clients())
        await original.crash(power=True)
        machines = [self._client_from(original) for _ in range(3)]
        for machine in machines:
            machine.start()
        await self._until(lambda: any(machine.running for machine in machines), "a successor")
        await asyncio.sleep(_COPY_LIFETIME_S)
        moved, *others = sorted(machines, key=lambda machine: not machine.running)
        for other in others:
            if other.running:
                raise ViolationError(f"two copies of {original.name} took over its node")
            await other.crash(power=True)
        self._cluster.clients[self._cluster.clients.index(original)] = moved

    # -- hosts --

    async def _images(self, servers: list[SimServer]) -> list[MemoryFiles]:
        """Take crash-consistent snapshots, and let the servers move on from them."""
        images = [copy.deepcopy(server.files).power_cut(self._rng) for server in servers]
        await self._until_written()
        await asyncio.sleep(self._rng.uniform(3.0, 15.0))
        return images

    def _server_from(self, original: SimServer, image: MemoryFiles) -> SimServer:
        server = SimServer(self._cluster, original.number)
        server.name = f"s{next(self._numbers)}"
        server.files = image
        return server

    def _client_from(self, original: RealClient) -> RealClient:
        client = RealClient(self._cluster, next(self._numbers))
        client.state = copy.deepcopy(original.state)
        client.directories = copy.deepcopy(original.directories)
        client.calm_down()
        return client

    async def _holder_at_boot(self, server: SimServer, original: SimServer) -> str:
        pool = Pool(self._cluster.network.host(server.name, role="server"), Dispatcher(), self._rng)
        claim = IdentityClaim(machine=machine_named(server.name), server_id=server.id)
        addresses = [known.address for known in self._cluster.servers]
        try:
            return await Claimant(pool, claim).before_start(machine_named(original.name), addresses)
        finally:
            await pool.close()

    def _clients(self) -> list[RealClient]:
        return [client for client in self._cluster.clients if isinstance(client, RealClient)]

    def _leader(self) -> ServerProcess:
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            raise ViolationError("the cluster lost its leader without a fault")
        return leader.process

    # -- the ledger --

    async def _write_forever(self) -> None:
        for number in itertools.count():
            await asyncio.sleep(1.0)
            name = f"write-{number}"
            with contextlib.suppress(NomadError, TimeoutError, ViolationError):
                async with asyncio.timeout(5.0):
                    command = NamespaceUpsert(namespaces=[Namespace(name=name)])
                    await self._leader().server.core.propose(command)
                self._acknowledged.append(name)

    async def _until_written(self) -> None:
        count = len(self._acknowledged)
        await self._until(lambda: len(self._acknowledged) > count + 2, "more writes")

    async def _settle(self) -> None:
        await self._until_written()
        state = self._leader().store.snapshot()
        if lost := [name for name in self._acknowledged if state.namespace(name) is None]:
            raise ViolationError(f"acknowledged writes were lost: {lost}")
        addresses = {server.address for server in self._cluster.servers}

        def has_recovered(server: SimServer) -> bool:
            if server.process is None or server.process.store.index < state.index:
                return False
            voters = {peer.address for peer, votes in server.process.raft.peers() if votes}
            return voters == addresses and not server.process.raft.core.rollback.is_recovering

        await self._until(lambda: all(map(has_recovered, self._cluster.servers)), "the servers")
        await asyncio.sleep(15.0)  # Connections to a host that lost power take this long to fail.
        await self._until(lambda: all(client.running for client in self._clients()), "the tasks")

    async def _until(self, condition: Callable[[], object], what: str) -> None:
        def problem() -> str:
            for violation in (*self._watch.violations, *self._cluster.broken):
                raise ViolationError(violation)
            return "" if condition() else "not yet"

        await until(problem, _SETTLE_S, what)
