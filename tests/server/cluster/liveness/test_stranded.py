"""A node is lost while a plan that places work on it is in flight."""

import asyncio

import pytest

from nomadpy.fsm.commands import PlanResults
from tests.support.server.server_world import job, running


@pytest.mark.parametrize("changes_leader", [False, True])
async def test_an_allocation_that_reaches_a_lost_node_is_replaced(changes_leader, monkeypatch):
    async with running(3, heartbeat_min_ttl_s=10) as world:
        lost, leader = await world.node(), world.leader
        propose = leader.server.core.propose

        async def delay_plans(command, **options):
            if isinstance(command, PlanResults):
                await world.until(lambda: world.state.node(lost.id).status == "down")
            return await propose(command, **options)

        monkeypatch.setattr(leader.server.core, "propose", delay_plans)
        await asyncio.sleep(15)
        await world.register(job())
        await world.until(lost.wanted)
        if changes_leader:
            await world.leading.crash(power=True)
            await world.has_leader(not_=leader)
        spare = await world.node("n1")
        await world.until(spare.wanted)
        assert [alloc.client_status for alloc in lost.allocs()] == ["lost"]
