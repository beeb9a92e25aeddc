"""When a node loses an address, the allocations with ports on it are replaced, and no others."""

import msgspec
import pytest

from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.calls import NodeRegister
from nomadpy.models.nodes.node import NodeNetworkAddress, NodeNetworkResource
from nomadpy.rpc.methods import nodes
from tests.support.server.server_world import job, running

PORT = {"Networks": [{"DynamicPorts": [{"Label": "http"}]}]}


async def move(world, node, offered, local):
    address = NodeNetworkAddress(alias="default", address=offered)
    networks = [NodeNetworkResource(mode="host", device="eth0", addresses=[address])]
    resources = msgspec.structs.replace(node.node.node_resources, node_networks=networks)
    node.node = msgspec.structs.replace(node.node, node_resources=resources)
    await world.call(nodes.REGISTER, NodeRegister(node=node.node, local_addresses=local))


async def node_with_jobs(world):
    node = await world.node()
    await move(world, node, "10.0.0.5", ["10.0.0.5"])
    await world.register(job("web", group=PORT))
    await world.register(job("agent", group=PORT, Type="system"))
    await world.register(job("worker"))
    await world.sync_until([node], lambda: len(node.wanted()) == 3)
    return node


async def test_allocations_with_ports_move_to_the_new_address():
    async with running() as world:
        node = await node_with_jobs(world)
        [worker] = [alloc.id for alloc in node.wanted() if alloc.job_id == "worker"]
        await move(world, node, "10.0.0.9", ["10.0.0.9", "127.0.0.1"])

        def addresses():
            return [port[0] for alloc in node.wanted() for port in ports_of(alloc)]

        await world.sync_until([node], lambda: addresses() == ["10.0.0.9"] * 2)
        assert worker in [alloc.id for alloc in node.wanted()]
        assert "address changed" in world.state.node(node.id).events[-1].message


@pytest.mark.parametrize(
    ("offered", "local"),
    [
        pytest.param("10.8.0.2", ["10.0.0.5", "10.8.0.2"], id="a VPN took the default route"),
        pytest.param("127.0.0.1", ["127.0.0.1"], id="the link is down"),
        pytest.param("2001:db8::5", ["2001:db8::5"], id="only IPv6 is left"),
        pytest.param("10.0.0.9", [], id="an older client"),
    ],
)
async def test_allocations_stay_unless_their_address_was_replaced(offered, local):
    async with running() as world:
        node = await node_with_jobs(world)
        before = sorted(alloc.id for alloc in node.allocs())
        await move(world, node, offered, local)
        await world.settled()
        assert sorted(alloc.id for alloc in node.allocs()) == before
        assert not any(a.desired_transition and a.desired_transition.migrate for a in node.allocs())
