"""TTL checks and name claims while leaders crash and are cut off."""

import asyncio
import contextlib
import json
import random

import pytest

from nomadpy.feature_state.catalog.external import find_check
from nomadpy.feature_state.catalog.schema import NAME_CLAIMS
from nomadpy.models.calls import CatalogWrite
from nomadpy.rpc.methods import catalog
from nomadpy.runtime.errors import NomadError
from nomadpy.state import schema
from nomadpy.state.engine.table import values
from tests.simulation.test_variable_locks import inject_faults
from tests.support.server.catalog_world import client
from tests.support.server.server_world import World, running

TTL_S = 10.0
RUN_S = 150.0


class Application:
    """Registers a service, renews its check at random, and sometimes falls silent or deregisters."""

    def __init__(self, world: World, number: int, seed: int) -> None:
        self._world = world
        self._id = f"app-{number}"
        self._random = random.Random(f"{seed}-{number}")
        self._passes_until = 0.0
        self.expirations = 0

    async def run(self) -> None:
        definition = {"Name": "app", "ID": self._id, "Check": {"TTL": f"{TTL_S}s"}}
        while True:
            await self._write(catalog.REGISTER_SERVICE, body=json.dumps(definition).encode())
            while self._random.random() < 0.8:
                started = self._now()
                flags = {"status": "passing"}
                if await self._write(catalog.UPDATE_CHECK, id=f"service:{self._id}", flags=flags):
                    self._passes_until = started + TTL_S
                await self._watch(self._random.uniform(1.0, 16.0))
            self._passes_until = 0.0
            await self._write(catalog.DEREGISTER_SERVICE, id=self._id)
            # A deregistration that timed out may still be applied.
            await asyncio.sleep(20)

    async def _watch(self, seconds: float) -> None:
        """A linearizable read never shows the check as critical within the TTL of an acknowledged renewal."""
        await asyncio.sleep(seconds)
        with contextlib.suppress(NomadError, TimeoutError):
            at = self._random.choice(self._servers())
            async with asyncio.timeout(5):
                rows = await self._world.get(catalog.HEALTH_CHECKS, "app", at=at)
            if any(row["ServiceID"] == self._id and row["Status"] == "critical" for row in rows):
                assert self._now() >= self._passes_until
                self.expirations += 1

    async def _write(self, method, **fields) -> bool:
        server = self._random.choice(self._servers()).server
        try:
            await server.call(method, CatalogWrite(node="n0", **fields), timeout_s=5.0)
        except NomadError, TimeoutError:
            return False
        return True

    def _servers(self):
        return [alloc.process for alloc in self._world.cluster.live() if alloc.process is not None]

    def _now(self) -> float:
        return asyncio.get_running_loop().time()


@pytest.mark.rotating(4)
@pytest.mark.parametrize("seed", range(1, 5))
async def test_a_ttl_check_never_expires_early_and_always_expires(seed: int) -> None:
    async with running(3) as world:
        await client(world)
        applications = [Application(world, number, seed) for number in range(6)]
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(application.run()) for application in applications]
            tasks.append(group.create_task(inject_faults(world, seed)))
            await asyncio.sleep(RUN_S)
            for task in tasks:
                task.cancel()
        assert sum(application.expirations for application in applications)
        world.cluster.network.heal()
        for server in world.servers:
            if server not in world.cluster.live():
                await server.start()
        await world.has_leader()
        await asyncio.sleep(2 * TTL_S)
        await world.caught_up()
        state = world.state
        stored = list(values(state.rows(schema.SERVICE_DETAILS)))
        assert [service.id for service in stored] == [row.id for row in state.services()]
        assert bool(stored) == (("default", "app") in list(state.rows(NAME_CLAIMS).keys()))
        for service in stored:
            result = find_check(state, "default", "n0", f"service:{service.service_id}")
            assert result is not None
            assert result.check.status == "critical"
