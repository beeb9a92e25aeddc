"""Event readers resume on other servers through crashes, partitions and leader changes.

Each reader must see every change exactly once, in the order that the servers applied them.
"""

import asyncio
import json
import random

import pytest

from nomadpy.fsm.commands import EvalUpsert
from nomadpy.models.calls import EventsRead
from nomadpy.rpc.methods import events
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimServer
from nomadpy.state.engine.changes import ChangeSet
from tests.support.fsm.fsm_samples import evaluation
from tests.support.server.server_world import World, running

RUN_S = 40.0
READERS = 5

Applied = dict[int, list[str]]
"""The evaluations that each entry changed, by index."""


class Reader:
    """Reads from one server after another, resuming after its last index."""

    def __init__(self, world: World, number: int, seed: int) -> None:
        self._world = world
        self._random = random.Random(f"{seed}-{number}")
        name = f"reader-{number}"
        network = world.cluster.network.host(name, role="client")
        self._pool = Pool(network, None, SeededEntropy(name))  # type: ignore[arg-type]
        self.seen: list[tuple[int, list[str]]] = []
        self.servers: list[str] = []
        self.index = 1

    async def run(self) -> None:
        """Read until cancelled."""
        try:
            while True:
                server = self._random.choice(self._world.servers)
                try:
                    async with asyncio.timeout(self._random.uniform(0.5, 8.0)):
                        await self._read(server)
                except NomadError, TimeoutError:
                    await asyncio.sleep(0.05)
        finally:
            await self._pool.close()

    async def _read(self, server: SimServer) -> None:
        request = EventsRead(topics={"Evaluation": ["*"]}, index=self.index)
        connection = await self._pool.get(server.address)
        pending = b""
        async with connection.open(events.STREAM, request) as stream:
            while (chunk := await stream.receive()) is not None:
                *lines, pending = (pending + chunk).split(b"\n")
                for frame in map(json.loads, lines):
                    if "MissedUntil" in frame:
                        # No reachable server has all the events. Another may return soon.
                        return
                    if frame:
                        self.seen.append((frame["Index"], [e["Key"] for e in frame["Events"]]))
                        self.index = frame["Index"] + 1
                        self.servers.append(server.name)


async def write(world: World) -> None:
    """Write continuously to the current leader."""
    number = 0
    while True:
        await asyncio.sleep(0.05)
        leader = world.cluster.leader()
        if leader is None or leader.process is None:
            continue
        number += 1
        many = [evaluation(f"e{number}-{n}", status="complete") for n in range(number % 3 + 1)]
        try:
            core = leader.process.server.core
            await core.propose(EvalUpsert(evals=many), timeout_s=1.0)
        except NomadError:
            continue


async def inject_faults(world: World, seed: int) -> None:
    """Crash, cut off or restart the leader or another, one at a time."""
    chosen = random.Random(seed)
    loop = asyncio.get_running_loop()
    end = loop.time() + RUN_S
    while loop.time() < end:
        await asyncio.sleep(chosen.uniform(1.0, 4.0))
        leader = world.cluster.leader()
        server = leader if leader is not None and chosen.random() < 0.7 else None
        server = server or chosen.choice(world.servers)
        if chosen.random() < 0.5:
            await server.crash(power=chosen.random() < 0.5)
            await asyncio.sleep(chosen.uniform(0.1, 3.0))
            await server.start()
        else:
            others = [peer.name for peer in world.servers if peer is not server]
            world.cluster.network.partition([server.name], others)
            await asyncio.sleep(chosen.uniform(0.5, 4.0))
            world.cluster.network.heal()


def follow(server: SimServer, applied: Applied, leader_indexes: set[int]) -> None:
    """Record the entries that a server applies and the terms that it leads. All servers must apply the same entries."""
    process = server.process
    assert process is not None

    def record_changes(changes: ChangeSet) -> None:
        eval_changes = [
            change
            for change in changes.changes
            if change.table == "evals" and change.after is not None
        ]
        keys = [change.key for change in eval_changes]
        if keys:
            assert applied.setdefault(changes.index, keys) == keys

    process.store.subscribe(record_changes)
    process.raft.on_leadership(lambda leads, term: leader_indexes.add(term) if leads else None)


@pytest.mark.parametrize("seed", [1, 2])
async def test_readers_see_every_change_once_and_in_order(seed: int) -> None:
    async with running(3, form=False) as world:
        applied: Applied = {}
        leader_indexes: set[int] = set()
        world.cluster.wire = lambda server: follow(server, applied, leader_indexes)
        await world.cluster.start()
        await world.has_leader()
        readers = [Reader(world, number, seed) for number in range(READERS)]
        async with asyncio.TaskGroup() as group:
            reading = [group.create_task(reader.run()) for reader in readers]
            writing = group.create_task(write(world))
            await inject_faults(world, seed)
            writing.cancel()
            await world.has_leader()
            await world.caught_up()
            last = max(applied)
            await world.until(
                lambda: all(reader.index > last for reader in readers), "readers to catch up"
            )
            for task in reading:
                task.cancel()
        assert len(applied) > 200
        assert len(leader_indexes) >= 3
        for reader in readers:
            assert reader.seen == sorted(applied.items())
            assert len(set(reader.servers)) == 3
