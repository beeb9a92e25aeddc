"""A replacement waits for its predecessors on other nodes, and their nodes keep the disks for it."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.models.allocations.handover import DISK_LOST, UPDATING
from nomadpy.models.jobs.job import EphemeralDisk, UpdateStrategy
from tests.support.agent.agent_world import SECOND, World, allocation

MIGRATE = {"ephemeral_disk": EphemeralDisk(migrate=True, size_mb=300)}


def remote(world, number=1, **fields):
    fields = {"desired_status": "stop", "client_status": "running", **fields}
    alloc = allocation(number=number, node_id="other", **fields)
    world.servers.others[alloc.id] = alloc
    return alloc


@pytest.mark.parametrize("outcome", ["complete", "lost", "down", "collected"])
async def test_a_singleton_waits_for_the_whole_chain_without_missing_its_deadline(outcome):
    world = World()
    first = remote(world, desired_description=UPDATING)
    second = remote(world, 2, client_status="complete", previous_allocation=first.id)
    update = UpdateStrategy(min_healthy_time=SECOND, healthy_deadline=5 * SECOND)
    third = allocation(
        number=3, previous_allocation=second.id, deployment_id="d", group={"update": update}
    )
    async with world.running():
        world.servers.want(third)
        for is_up in (True, False, True):
            world.servers.stop(up=is_up)
            await asyncio.sleep(8)
        assert world.driver.started == []
        if outcome == "down":
            world.servers.down_nodes.add("other")
        elif outcome == "collected":
            del world.servers.others[first.id]
        else:
            remote(world, client_status=outcome)
        await world.servers.until(lambda: world.servers.reported[third.id].deployment_status)
    assert world.servers.reported[third.id].deployment_status.healthy


@pytest.mark.parametrize(
    ("fields", "group", "starts"),
    [
        ({"desired_description": UPDATING}, {}, True),
        ({"desired_description": UPDATING}, MIGRATE, False),
        ({"desired_description": "alloc is being migrated"}, {}, False),
        ({"desired_status": "run", "client_status": "unknown"}, {}, True),
    ],
)
async def test_replicas_wait_except_in_a_stateless_update_or_for_a_disconnected_node(
    fields, group, starts
):
    world = World()
    job = {"task_groups": [replace(allocation().job.task_groups[0], count=3, **group)]}
    old = remote(world, job=job, **fields)
    async with world.running():
        world.servers.want(allocation(number=2, job=job, previous_allocation=old.id))
        await asyncio.sleep(2)
        assert bool(world.driver.started) == starts


async def test_a_lost_disk_is_still_reported_after_an_agent_restart():
    world = World()
    world.servers.down_nodes.add("other")
    new = allocation(number=2, group=MIGRATE, previous_allocation=remote(world).id)
    world.servers.want(new)
    for _ in range(2):
        async with world.running():
            await asyncio.sleep(5)
        assert world.servers.status(new.id) == "running"
        assert world.servers.reported[new.id].client_description.startswith(DISK_LOST)


async def test_garbage_collection_keeps_a_disk_until_its_replacement_starts():
    world = World()
    old = allocation(group=MIGRATE)
    async with world.running() as agent:
        world.servers.want(old)
        await world.servers.until(world.driver.live)
        for status in ("pending", "running"):
            new = remote(world, 2, group=MIGRATE, desired_status="run", client_status=status)
            world.servers.change(old.id, desired_status="stop", next_allocation=new.id)
            await asyncio.sleep(2)
            await agent._garbage.collect_all()
            assert (old.id in agent.sync.runners) == (status == "pending")
