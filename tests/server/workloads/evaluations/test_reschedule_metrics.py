"""A reschedule is reported even when its delay ends between two scrapes."""

import asyncio

from nomadpy.daemon.gauges.broker import RETAIN_S, BrokerGauges
from tests.support.server.server_world import job, running


async def test_a_reschedule_is_reported_for_a_minute_after_it_ran():
    async with running() as world:
        registry = world.leader.server.core.metrics
        gauges = BrokerGauges(registry, world.leader.server.queue.broker)
        node = await world.node()
        groups = [{"Name": "g", "Tasks": job("j")["TaskGroups"][0]["Tasks"]}]
        await world.register({"ID": "j", "Type": "batch", "TaskGroups": groups})
        await world.settled()
        first = node.wanted()[0]
        await node.report(first, status="failed")
        await world.until(lambda: world.state.alloc(first.id).next_allocation, "a replacement")
        await world.settled()
        gauges.update(world.state)
        assert f'reschedule_attempted{{alloc_id="{first.id}"' in registry.prometheus_text()
        await asyncio.sleep(RETAIN_S)
        gauges.update(world.state)
        assert "reschedule_attempted" not in registry.prometheus_text()
