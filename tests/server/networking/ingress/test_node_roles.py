"""What the servers tell nodes and operators about a floating IP."""

import asyncio

import pytest

from nomadpy.models import calls
from nomadpy.models.network.ingress import FLOATING_ATTRIBUTE
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import nodes
from nomadpy.server.networking.ingress import node_roles as roles
from tests.support.server.server_world import SECOND, running

ADDRESS = "192.0.2.100"


async def report(node, number, state):
    value = f"{ADDRESS} {state} via 192.0.2.{number}"
    await node.register(attributes={**node.node.attributes, FLOATING_ATTRIBUTE: value})


async def ingress_nodes(world, *states):
    members = []
    for number, state in enumerate(states, 1):
        members.append(await world.node(f"n{number}"))
        await report(members[-1], number, state)
    return members


async def drain(world, node):
    spec = DrainSpec(deadline=3600 * SECOND)
    await world.call(nodes.DRAIN, calls.NodeDrainWrite(node_id=node.id, spec=spec))
    await asyncio.sleep(3)


def is_draining(world, node):
    return world.state.node(node.id).drain_strategy is not None


@pytest.mark.parametrize(
    ("states", "problem"),
    [(("standby", "stopped"), "no responding node holds"), (("active", "active"), "allow VRRP")],
)
async def test_reports_an_address_without_exactly_one_holder(states, problem):
    async with running() as world:
        first, second = await ingress_nodes(world, *states)
        (reported,) = roles.floating_problems(world.state)
        assert problem in reported

        await report(first, 1, "active")
        await report(second, 2, "standby")
        assert roles.floating_problems(world.state) == []


async def test_drain_waits_for_the_handover():
    async with running() as world:
        holder, _ = await ingress_nodes(world, "active", "standby")
        await drain(world, holder)
        assert is_draining(world, holder)
        assert roles.drained_nodes(world.state) == [holder.id]
        available = [peer.address for peer in roles.floating_peers(world.state) if peer.available]
        assert available == ["192.0.2.2"]

        await report(holder, 1, "stopped")
        await asyncio.sleep(3)
        assert not is_draining(world, holder)
        assert roles.drained_nodes(world.state) == [holder.id]


async def test_drain_stops_waiting_after_30_seconds():
    async with running() as world:
        holder, _ = await ingress_nodes(world, "active", "standby")
        await drain(world, holder)
        await asyncio.sleep(25)
        assert is_draining(world, holder)
        await asyncio.sleep(5)
        assert not is_draining(world, holder)


async def test_drain_does_not_wait_without_a_successor():
    async with running() as world:
        holder, _ = await ingress_nodes(world, "active", "stopped")
        await drain(world, holder)
        assert not is_draining(world, holder)


async def test_ineligible_node_takes_traffic_despite_an_earlier_drain():
    async with running() as world:
        node = await world.node()
        await drain(world, node)
        assert roles.drained_nodes(world.state) == [node.id]
        for eligibility in ("eligible", "ineligible"):
            request = calls.NodeEligibilityWrite(node_id=node.id, eligibility=eligibility)
            await world.call(nodes.ELIGIBILITY, request)
            assert roles.drained_nodes(world.state) == []
