"""An allocation that the servers show as complete can be garbage collected."""

import asyncio

from nomadpy.agent.hooks.services import AllocServicesHook
from tests.support.agent.agent_world import World, allocation, task


async def test_collection_waits_for_the_cleanup(monkeypatch):
    monkeypatch.setattr(AllocServicesHook, "stop", lambda *_: asyncio.sleep(5))
    world, alloc = World(), allocation(task("app"))
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        assert not await agent._garbage.collect_one(alloc.id)
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        assert not agent.sync.runner(alloc.id).is_terminal
        assert await agent._garbage.collect_one(alloc.id)
        assert alloc.id not in agent.sync.runners
