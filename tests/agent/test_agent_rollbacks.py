"""A client resends its state when a snapshot restore or a loss of quorum rolls back the servers."""

from __future__ import annotations

import msgspec
import pytest

from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import World, allocation, task


async def test_after_a_restore_what_ended_meanwhile_is_reported_again() -> None:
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
        saved = (dict(servers.wanted), dict(servers.reported))
        await servers.until(lambda: servers.status(short.id) == "complete")
        count = len(servers.reports)
        servers.restore(*saved)
        assert servers.status(short.id) == "running"
        await servers.until(lambda: servers.status(short.id) == "complete")
        assert {a.id for a in servers.reports[count:]} == {short.id, long.id}
        assert len(world.driver.configs) == 2


async def test_after_a_restore_the_node_is_registered_again() -> None:
    """What servers have of it may be from before a volume was made, or a device was lost."""
    world = World()
    alloc = allocation()
    async with world.running():
        servers = world.servers
        servers.want(alloc)
        await servers.until(lambda: servers.status(alloc.id) == "running")
        count = len(servers.registrations)
        servers.restore(dict(servers.wanted), dict(servers.reported))
        await servers.until(lambda: len(servers.registrations) > count)
        assert servers.registrations[-1].status == "ready"


async def test_after_a_restore_an_allocation_that_servers_had_stopped_is_said_to_have_ended() -> (
    None
):
    world = World()
    alloc = allocation()
    async with world.running():
        servers = world.servers
        servers.want(alloc)
        await servers.until(lambda: servers.status(alloc.id) == "running")
        saved = (dict(servers.wanted), dict(servers.reported))
        servers.change(alloc.id, desired_status="stop")
        await servers.until(lambda: servers.status(alloc.id) == "complete")
        servers.restore(*saved)
        await servers.until(lambda: servers.status(alloc.id) == "complete")


async def test_after_a_restore_an_allocation_that_was_forgotten_here_runs_again() -> None:
    world = World()
    alloc = allocation()
    async with world.running():
        servers = world.servers
        servers.want(alloc)
        await servers.until(lambda: servers.status(alloc.id) == "running")
        saved = (dict(servers.wanted), dict(servers.reported))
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
        saved = (dict(servers.wanted), dict(servers.reported))
        await servers.until(lambda: servers.status(alloc.id) == status)
        for _ in range(2):
            servers.restore(*saved)
            assert servers.status(alloc.id) == ""
            await servers.until(lambda: servers.status(alloc.id) == status)


async def test_the_status_of_a_collected_allocation_is_resent_after_a_loss_of_quorum():
    world = World()
    alloc = allocation()
    async with world.running() as agent:
        servers = world.servers
        servers.want(alloc)
        await servers.until(lambda: servers.status(alloc.id) == "running")
        servers.change(alloc.id, desired_status="stop")
        saved = (servers.index, dict(servers.wanted), dict(servers.reported))
        await servers.until(lambda: servers.status(alloc.id) == "complete")
        assert await agent.sync.remove(alloc.id)
        later = allocation(number=2)
        servers.want(later)
        await servers.until(lambda: servers.status(later.id) == "running")

        servers.index, servers.wanted, servers.reported = saved
        assert servers.status(alloc.id) == "running"
        await servers.until(lambda: servers.status(alloc.id) == "complete", within_s=600)
