"""A client resends its state when a snapshot restore or a loss of quorum rolls back the servers."""

import msgspec
import pytest

from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import World, allocation, task


async def start(servers, number=1):
    """Place an allocation and wait until it runs."""
    alloc = allocation(number=number)
    servers.want(alloc)
    await servers.until(lambda: servers.status(alloc.id) == "running")
    return alloc


def snapshot(servers):
    return dict(servers.desired), dict(servers.reported)


async def test_a_status_that_changed_since_the_snapshot_is_resent() -> None:
    world = World()
    world.driver.script("short", Script(runs_s=30.0))
    short = allocation(task("short"), number=1, kind="batch")
    long = allocation(task("long"), number=2)
    async with world.running():
        servers = world.servers
        servers.want(short)
        servers.want(long)
        await servers.until(lambda: servers.status(short.id) == "running")
        await servers.until(lambda: servers.status(long.id) == "running")
        saved = snapshot(servers)
        await servers.until(lambda: servers.status(short.id) == "complete")
        count = len(servers.reports)
        servers.restore(*saved)
        assert servers.status(short.id) == "running"
        await servers.until(lambda: servers.status(short.id) == "complete")
        assert {a.id for a in servers.reports[count:]} == {short.id, long.id}
        assert len(world.driver.configs) == 2


async def test_after_a_restore_the_node_is_registered_again() -> None:
    """The snapshot may predate a new volume or a lost device."""
    world = World()
    async with world.running():
        servers = world.servers
        await start(servers)
        count = len(servers.registrations)
        servers.restore(*snapshot(servers))
        await servers.until(lambda: len(servers.registrations) > count)
        assert servers.registrations[-1].status == "ready"


async def test_an_allocation_stopped_since_the_snapshot_is_reported_complete() -> None:
    world = World()
    async with world.running():
        servers = world.servers
        alloc = await start(servers)
        saved = snapshot(servers)
        servers.change(alloc.id, desired_status="stop")
        await servers.until(lambda: servers.status(alloc.id) == "complete")
        servers.restore(*saved)
        await servers.until(lambda: servers.status(alloc.id) == "complete")


async def test_an_allocation_purged_since_the_snapshot_runs_again() -> None:
    world = World()
    async with world.running():
        servers = world.servers
        alloc = await start(servers)
        saved = snapshot(servers)
        servers.forget(alloc.id)
        await servers.until(lambda: not world.driver.live())
        servers.restore(*saved)
        await servers.until(lambda: len(world.driver.live()) == 1)


@pytest.mark.parametrize(
    ("fields", "status"),
    [({"desired_status": "stop"}, "complete"), ({"task_group": "missing"}, "failed")],
)
async def test_the_status_of_an_allocation_without_a_runner_is_resent_after_every_restore(
    fields, status
):
    world = World()
    alloc = msgspec.structs.replace(allocation(), **fields)
    async with world.running():
        servers = world.servers
        servers.want(alloc)
        saved = snapshot(servers)
        await servers.until(lambda: servers.status(alloc.id) == status)
        for _ in range(2):
            servers.restore(*saved)
            assert servers.status(alloc.id) == ""
            await servers.until(lambda: servers.status(alloc.id) == status)


async def test_the_status_of_a_collected_allocation_is_resent_after_a_loss_of_quorum():
    world = World()
    async with world.running() as agent:
        servers = world.servers
        alloc = await start(servers)
        servers.change(alloc.id, desired_status="stop")
        saved = (servers.index, *snapshot(servers))
        await servers.until(lambda: servers.status(alloc.id) == "complete")
        assert await agent.sync.remove(alloc.id)
        await start(servers, number=2)

        servers.index, servers.desired, servers.reported = saved
        assert servers.status(alloc.id) == "running"
        await servers.until(lambda: servers.status(alloc.id) == "complete", within_s=600)
