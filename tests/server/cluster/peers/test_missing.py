"""A dead server still counts after autopilot removes it, until it returns or an operator gives it up."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from nomadpy.doctor.cluster import check_quorum
from nomadpy.fsm.commands import NodeStatus
from nomadpy.models.calls import AutopilotConfigWrite
from nomadpy.models.cluster.operator import AutopilotConfiguration
from nomadpy.rpc.methods import operator
from nomadpy.server.cluster.peers.missing import missing_servers
from tests.support.server.server_world import running


@contextlib.asynccontextmanager
async def without_one_server():
    async with running(3) as world:
        config = AutopilotConfiguration(cleanup_dead_servers=True)
        await world.call(operator.SET_AUTOPILOT_CONFIGURATION, AutopilotConfigWrite(config=config))
        assert "MissingServers" not in await world.get(operator.AUTOPILOT_HEALTH)
        dead = next(server for server in world.servers if server is not world.leading)
        await dead.crash(power=False)
        await asyncio.sleep(20)
        assert await missing(world) == [], "it is still a peer, and must not count twice"
        await world.until(lambda: len(world.leader.raft.peers()) == 2, "its removal", seconds=120)
        yield world, dead


async def missing(world):
    health = await world.get(operator.AUTOPILOT_HEALTH)
    status = await world.get(operator.CLUSTER_STATUS)
    assert status["MissingServers"] == health.get("MissingServers", [])
    return [server["Name"] for server in status["MissingServers"]]


async def test_a_removed_server_is_missing_until_it_returns():
    async with without_one_server() as (world, dead):
        assert await missing(world) == [dead.name]
        (finding,) = check_quorum(await world.get(operator.AUTOPILOT_HEALTH))
        assert finding.message == f"Unhealthy servers: {dead.name} (2 of 3 are healthy)"
        assert "cluster replace" in finding.fix
        await dead.start()
        await asyncio.sleep(10)
        assert await missing(world) == []


@pytest.mark.parametrize("prune", [False, True])
async def test_a_server_that_was_forced_to_leave_is_not_missing(prune):
    async with without_one_server() as (world, dead):
        world.leader.server.members.force_leave(dead.name, prune=prune)
        await asyncio.sleep(30)
        assert await missing(world) == []


async def test_a_server_that_no_member_remembers_is_missing_while_its_node_is_down(monkeypatch):
    record = SimpleNamespace(id="old", role="server", name="h2", joining=False)
    monkeypatch.setattr(
        "nomadpy.server.cluster.peers.missing.agent_certificates", lambda _: [record]
    )
    async with running() as world:
        node = await world.node("h2")
        assert missing_servers(world.state, [], (), ()) == []
        await world.leader.server.core.propose(NodeStatus(node_id=node.id, status="down"))
        assert [server.name for server in missing_servers(world.state, [], (), ())] == ["h2"]
        assert missing_servers(world.state, [], (), removed={"old"}) == []
