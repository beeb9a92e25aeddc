"""How long new servers wait for their votes, in virtual time."""

import asyncio

import pytest

from nomadpy.models.calls import AutopilotConfigWrite
from nomadpy.rpc.methods import operator
from nomadpy.state.reads import DEFAULT_AUTOPILOT
from tests.support.server.server_world import WorldServer, job, running


async def add_servers(world, count):
    for _ in range(count):
        world.servers.append(WorldServer(world.cluster, len(world.servers), {}))
        await world.servers[-1].start()


def voters(world):
    return sum(votes for _, votes in world.leader.raft.peers())


async def seconds_until_voters(world, count):
    now = asyncio.get_running_loop().time
    started_s = now()
    await world.until(lambda: voters(world) == count)
    return now() - started_s


async def test_two_new_servers_vote_early_and_survive_the_first():
    async with running(1) as world:
        await world.register(job("web"))
        await add_servers(world, 2)
        assert await seconds_until_voters(world, 3) < 6
        await world.leading.crash(power=True)
        await world.has_leader()
        await world.until(lambda: world.state.job("default", "web"))


@pytest.mark.parametrize(("added", "is_configured"), [(1, False), (2, True)])
async def test_a_second_server_or_an_operators_setting_gets_the_full_wait(added, is_configured):
    async with running(1) as world:
        if is_configured:
            await world.until(lambda: world.state.autopilot_config().create_index)
            request = AutopilotConfigWrite(config=DEFAULT_AUTOPILOT)
            await world.call(operator.SET_AUTOPILOT_CONFIGURATION, request)
        await add_servers(world, added)
        assert await seconds_until_voters(world, 1 + added) >= 10


async def test_no_server_votes_early_if_another_dies_after_joining():
    async with running(1) as world:
        await add_servers(world, 2)
        await world.until(lambda: len(world.leader.raft.peers()) == 3)
        await asyncio.sleep(1)
        await world.servers[2].crash(power=True)
        assert await seconds_until_voters(world, 2) >= 7
