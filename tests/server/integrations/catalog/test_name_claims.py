"""Which namespace a flat service name refers to."""

import asyncio

import pytest

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import catalog, jobs
from nomadpy.runtime.errors import ValidationError
from tests.support.server.catalog_world import client, ports, put, share
from tests.support.server.server_world import World, body, job, running


async def db(world: World, namespace: str, port: int) -> None:
    await put(world, catalog.REGISTER_SERVICE, {"Name": "db", "Port": port}, namespace=namespace)


async def test_name_resolves_in_the_callers_namespace_then_in_shared_ones() -> None:
    async with running() as world:
        await client(world)
        await share(world, "infra", "default")
        await share(world, "outsider")
        await db(world, "infra", 1)
        assert await ports(world, "db") == [1]
        assert await ports(world, "db", namespace="outsider") == []
        assert "db" not in await world.get(catalog.SERVICES, namespace="outsider")
        await db(world, "default", 2)
        assert await ports(world, "db") == [2]
        index = (await world.read(catalog.HEALTH_SERVICE, "db")).index
        waiting = asyncio.create_task(world.get(catalog.HEALTH_SERVICE, "db", min_index=index))
        await put(world, catalog.DEREGISTER_SERVICE, identity="db")
        assert [row["Service"]["Port"] for row in await asyncio.wait_for(waiting, 1)] == [1]
        await share(world, "infra")
        assert await ports(world, "db") == []


async def test_a_job_keeps_its_name_while_it_has_no_instance_and_until_it_is_purged() -> None:
    async with running() as world:
        await client(world)
        await share(world, "newcomer", "*")
        await share(world, "infra", "*")
        services = {"Services": [{"Name": "DB"}]}
        await world.register(
            job("pg", count=0, Namespace="infra", group=services), namespace="infra"
        )
        await db(world, "newcomer", 2)
        assert await ports(world, "db") == []
        assert "db" not in await world.get(catalog.SERVICES)
        assert await ports(world, "db", namespace="newcomer") == [2]
        late = job("late", count=0, Namespace="newcomer", group=services)
        request = calls.JobWrite(job=late, options=WriteOptions(namespace="newcomer"))
        warnings = body(await world.call(jobs.REGISTER, request))["Warnings"]
        assert 'namespace "infra" has an older claim on the name "DB"' in warnings
        purge = commands.JobDeregister(namespace="infra", job_id="pg", purge=True)
        await world.leader.server.core.propose(purge)
        assert await ports(world, "db") == [2]


async def test_sharing_a_namespace_never_takes_a_name_from_one_that_was_already_shared() -> None:
    async with running() as world:
        await client(world)
        await share(world, "old-but-private")
        await db(world, "old-but-private", 1)
        await share(world, "infra", "default")
        await db(world, "infra", 2)
        await share(world, "old-but-private", "*")
        assert await ports(world, "db") == [2]
        await share(world, "infra", "*")
        assert await ports(world, "db") == [2]


async def test_shared_with_accepts_only_namespace_names_and_the_wildcard() -> None:
    async with running() as world:
        with pytest.raises(ValidationError, match=r'invalid shared_with entry "team-\*"'):
            await share(world, "infra", "team-*")
