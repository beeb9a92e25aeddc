"""The servers wait for an agent that announced its restart. Times are virtual."""

import asyncio

import pytest

from nomadpy.models.calls import Write
from nomadpy.models.cluster.alerts import AGENT_RESTART, RESTART, RebootReport
from nomadpy.rpc.methods.alerts import NODE_REBOOT
from nomadpy.rpc.methods.nodes import DECLARE_LOST
from tests.server.cluster.liveness.test_detector import site
from tests.support.server.alert_world import silence

pytestmark = pytest.mark.slow


async def report(host, **fields):
    await host.world.call(NODE_REBOOT, RebootReport(**host.proof, **fields))


@pytest.mark.parametrize("with_leader", [False, True])
async def test_a_restarting_agent_has_two_minutes(with_leader):
    async with site() as (world, (host, *_)):
        await report(host, keeps_tasks=True)
        host.isolate()
        if with_leader:
            await world.leading.crash(power=False)
        await asyncio.sleep(115)
        assert host.stored.status == "ready"
        await asyncio.sleep(10)
        assert host.stored.status == "down"


@pytest.mark.parametrize("is_back", [False, True], ids=["reboot", "return"])
async def test_a_reboot_or_the_agents_return_ends_the_wait(is_back):
    async with site() as (_, (host, *_)):
        await report(host, keeps_tasks=True)
        await report(host, is_back=is_back)
        host.isolate()
        await asyncio.sleep(31)
        assert host.stored.status == "down"


async def test_a_host_that_dies_during_an_upgrade_does_not_get_the_whole_timeout():
    async with site() as (world, (host, *_)):
        await silence(world, "host/n1", 3600, kind=RESTART, comment=AGENT_RESTART)
        host.isolate()
        await asyncio.sleep(120)
        assert host.stored.status == "ready"
        await asyncio.sleep(35)
        assert host.stored.status == "down"


async def test_an_operator_can_declare_a_restarting_node_lost():
    async with site() as (world, (host, *_)):
        await report(host, keeps_tasks=True)
        host.isolate()
        await asyncio.sleep(40)
        assert host.stored.status == "ready"
        await world.call(DECLARE_LOST, Write(id=host.node.id))
        assert host.stored.status == "down"
