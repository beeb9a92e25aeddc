"""Variable lock leases never overlap, even when leaders crash or are partitioned.

As in `nomadpy var lock`, clients measure a lease from before they sent its request. They renew at random times,
sometimes too late, and sometimes disappear without releasing. Time is virtual.
"""

import asyncio
import random
from typing import Any

import msgspec
import pytest

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.models.calls import VariableApply, VariableReply
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import NomadError
from tests.support.server.server_world import World, running

SECOND = 1_000_000_000
TTL_S = 10.0
RUN_S = 400.0


class Lease(msgspec.Struct):
    """A lease as its client sees it, from the acquire response to expiry."""

    client: int
    start: float
    end: float


class Holder:
    """A client that repeatedly acquires the lock."""

    def __init__(self, world: World, number: int, seed: int, leases: list[Lease]) -> None:
        self._world = world
        self._number = number
        self._random = random.Random(f"{seed}-{number}")
        self._leases = leases
        self.tokens: list[int] = []

    async def run(self) -> None:
        """Contend until cancelled."""
        while True:
            await asyncio.sleep(self._random.uniform(0.2, 2.0))
            started = self._now()
            reply = await self._request("lock-acquire", ttl=int(TTL_S * SECOND), delay=SECOND // 2)
            if reply is None or reply.conflict:
                continue
            response = msgspec.json.decode(reply.body)
            self.tokens.append(response["ModifyIndex"])
            lease = Lease(self._number, self._now(), started + TTL_S)
            self._leases.append(lease)
            await self._hold(lease, response["Lock"]["ID"])

    async def _hold(self, lease: Lease, lock_id: str) -> None:
        while self._now() < lease.end:
            await asyncio.sleep(self._random.uniform(0.5, 9.0))
            started = self._now()
            if started >= lease.end:
                return
            choice = self._random.random()
            if choice < 0.15:
                return  # no release, so the lease lasts until it expires
            if choice < 0.25:
                lease.end = started
                await self._request("lock-release", lock_id=lock_id)
                return
            reply = await self._request("lock-renew", lock_id=lock_id)
            if reply is not None and not reply.conflict:
                lease.end = max(lease.end, started + TTL_S)
            elif reply is not None:
                lease.end = min(lease.end, self._now())
                return

    async def _request(self, op: str, **kwargs: Any) -> VariableReply | None:
        """Send to any running server, even a partitioned one. Return None without a response."""
        servers = [s.process for s in self._world.cluster.live() if s.process is not None]
        if not servers:
            return None
        server: ServerProcess = self._random.choice(servers)
        request = VariableApply(path="lock", op=op, **kwargs)
        try:
            reply: VariableReply = await server.server.call(variables.APPLY, request, timeout_s=5.0)
        except NomadError, TimeoutError:
            return None
        return reply

    def _now(self) -> float:
        return asyncio.get_running_loop().time()


async def inject_faults(world: World, seed: int) -> None:
    """Crash or cut off leaders, mostly, until cancelled."""
    rng = random.Random(f"{seed}-faults")
    while True:
        await asyncio.sleep(rng.uniform(3.0, 12.0))
        leading = world.cluster.leader()
        victim = (
            leading if leading is not None and rng.random() < 0.8 else rng.choice(world.servers)
        )
        if rng.random() < 0.5:
            await victim.crash(power=rng.random() < 0.5)
            await asyncio.sleep(rng.uniform(0.5, 8.0))
            await victim.start()
        else:
            others = [s.name for s in world.servers if s is not victim]
            world.cluster.network.partition([victim.name], others)
            await asyncio.sleep(rng.uniform(2.0, 15.0))
            world.cluster.network.heal()


@pytest.mark.rotating(6)
@pytest.mark.parametrize("seed", range(1, 7))
async def test_leases_never_overlap(seed: int) -> None:
    async with running(3) as world:
        leases: list[Lease] = []
        holders = [Holder(world, number, seed, leases) for number in range(4)]
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(holder.run()) for holder in holders]
            tasks.append(group.create_task(inject_faults(world, seed)))
            await asyncio.sleep(RUN_S)
            for task in tasks:
                task.cancel()
        leases.sort(key=lambda lease: lease.start)
        overlaps = [
            (lease, other)
            for position, lease in enumerate(leases)
            for other in leases[position + 1 :]
            if other.start < lease.end
        ]
        assert overlaps == [], f"seed {seed}"
        assert len({lease.client for lease in leases}) >= 3, "the lock went round"
        assert len(leases) >= 8
        tokens = [token for holder in holders for token in holder.tokens]
        assert len(set(tokens)) == len(tokens)
        assert world.cluster.broken == []
