"""A drain starts the replacement of a group's only instance before it stops that instance, where that is safe."""

import asyncio

import pytest

from nomadpy.models.calls import NodeDrainWrite
from nomadpy.provisioning.maintenance import interruptions
from nomadpy.rpc.methods import nodes as node_methods
from tests.server.cluster.drains.test_drainer import done, drain
from tests.support.server.server_world import SECOND, job, running

ASKS = {"Meta": {"nomadpy_start_first": "true"}}
CANARY = {"Update": {"MaxParallel": 1, "Canary": 1, "AutoPromote": True}}
STICKY = {"EphemeralDisk": {"SizeMB": 110, "Sticky": True}}
IMPORTED = {"Meta": {"nomadpy_stack": "app"}}


async def deployed(world, group=ASKS, *, nodes=2, **fields):
    """Return the nodes, starting with the one that runs the job."""
    members = [await world.node(f"n{number}") for number in range(nodes)]
    await world.register(job(group=group, **fields))
    await world.settled()
    for node in members:
        await node.obey()
    await asyncio.sleep(15)
    return sorted(members, key=lambda node: not node.wanted())


def serving(world):
    allocs = world.state.allocs()
    return [a for a in allocs if (a.client_status, a.desired_status) == ("running", "run")]


async def follow(world, drained, obeying, seconds=60):
    """Return the fewest and the most instances that served until the drain ended or the time was up."""
    counts = []
    for _ in range(seconds * 2):
        counts.append(len(serving(world)))
        if done(world, drained):
            break
        for node in obeying:
            await node.obey()
            await node.heartbeat()
        await asyncio.sleep(0.5)
    return min(counts), max(counts)


@pytest.mark.parametrize(
    ("group", "fields", "instances"),
    [
        (ASKS, {}, (1, 2)),
        (CANARY, IMPORTED, (1, 2)),
        (CANARY, {}, (0, 1)),
        ({}, IMPORTED, (0, 1)),
        (ASKS | STICKY, {}, (0, 1)),
    ],
)
async def test_only_an_instance_that_may_run_twice_is_replaced_first(group, fields, instances):
    async with running() as world:
        old, new = await deployed(world, group, **fields)
        assert bool(interruptions(old.wanted(), drains=True)) == (instances[0] == 0)
        await drain(world, old)
        assert await follow(world, old, [old, new]) == instances
        assert done(world, old)
        assert (len(old.wanted()), len(new.wanted())) == (0, 1)


async def test_the_old_instance_serves_until_the_healthy_deadline_of_one_that_does_not_start():
    async with running() as world:
        old, new = await deployed(world, ASKS | {"Migrate": {"HealthyDeadline": 20 * SECOND}})
        await drain(world, old)
        assert await follow(world, old, [old], seconds=9) == (1, 1)
        await new.heartbeat()
        assert await follow(world, old, [old], seconds=9) == (1, 1)
        await new.heartbeat()
        await follow(world, old, [old], seconds=9)
        assert done(world, old)
        assert (len(old.wanted()), len(new.wanted())) == (0, 1)


async def test_a_drain_ends_although_the_replacement_fits_nowhere():
    async with running() as world:
        [old] = await deployed(world, nodes=1)
        await drain(world, old)
        await follow(world, old, [old], seconds=10)
        assert done(world, old)


async def test_canceling_the_drain_keeps_the_instance_that_serves():
    async with running() as world:
        old, new = await deployed(world)
        await drain(world, old)
        await world.until(new.wanted)
        await world.call(node_methods.DRAIN, NodeDrainWrite(node_id=old.id, mark_eligible=True))
        await world.until(lambda: not new.wanted())
        assert [alloc.node_id for alloc in serving(world)] == [old.id]


async def test_a_new_leader_continues_without_a_third_instance():
    async with running(3) as world:
        old, new = await deployed(world)
        await drain(world, old)
        await world.until(new.wanted)
        leader = world.leader
        await leader.raft.transfer_leadership(None)
        await world.has_leader(not_=leader)
        assert await follow(world, old, [old, new]) == (1, 2)
        assert len(list(world.state.allocs())) == 2
