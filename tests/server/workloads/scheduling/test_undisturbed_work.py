"""Changes to nodes and jobs leave finished runs finished, and running tasks where they belong."""

import pytest

from nomadpy.models import calls
from nomadpy.rpc.methods import jobs
from tests.support.server.server_world import job, rolling, running


async def deploy(world, nodes, spec):
    await world.register(spec)
    await world.settled()
    for node in nodes:
        await node.obey()


@pytest.mark.parametrize("job_type", ["batch", "sysbatch"])
async def test_node_changes_do_not_evaluate_a_finished_job(job_type):
    async with running() as world:
        node = await world.node()
        await deploy(world, [node], job(Type=job_type, Update=None))
        await node.report(*node.wanted(), status="complete")
        await world.settled()
        before = list(world.state.evals())
        await node.register(meta={"rack": "r2"})
        await node.heartbeat("down")
        await node.heartbeat()
        joined = await world.node("n1")
        await world.settled()
        assert (list(world.state.evals()), joined.allocs()) == (before, [])


async def test_a_sysbatch_job_that_has_not_run_waits_for_its_first_node():
    async with running() as world:
        await deploy(world, [], job(Type="sysbatch", Update=None))
        await world.until((await world.node()).wanted)


@pytest.mark.parametrize(
    ("location", "moved"),
    [({"datacenter": "dc-2"}, {"Datacenters": ["dc-*"]}), ({"node_pool": "p"}, {"NodePool": "p"})],
)
async def test_the_old_version_is_replaced_in_its_own_location_during_a_canary(location, moved):
    async with running() as world:
        old, new = await world.node(), await world.node("n1", **location)
        await deploy(world, [old], job(Update=rolling(Canary=1)))
        await world.until(lambda: world.state.job("default", "web").stable)
        await deploy(world, [new], job(Update=rolling(Canary=1), Meta={"v": "1"}, **moved))
        await old.heartbeat("down")
        await world.settled()
        spare = await world.node("n2")
        await world.until(spare.wanted)
        assert [[a.job.version for a in node.wanted()] for node in (spare, new)] == [[0], [1]]


async def test_placement_preferences_change_in_place():
    affinities = [{"LTarget": "${meta.rack}", "RTarget": "r2", "Operand": "=", "Weight": 50}]
    preferences = {"Affinities": affinities, "Spreads": [{"Attribute": "${meta.a}", "Weight": 50}]}
    updated = job(group=preferences, **preferences)
    updated["TaskGroups"][0]["Tasks"][0]["Affinities"] = affinities
    async with running() as world:
        node = await world.node()
        await deploy(world, [node], job())
        await deploy(world, [node], updated)
        assert [alloc.job.version for alloc in node.allocs()] == [1]


async def test_a_system_job_scales_to_zero_and_back():
    async with running() as world:
        node = await world.node()
        await deploy(world, [node], job(Type="system"))
        for count, health in ((0, "stopped"), (1, "healthy")):
            await world.call(jobs.SCALE, calls.JobScale(job_id="web", group="group", count=count))
            await world.settled()
            await node.obey()
            assert len(node.wanted()) == count
            assert (await world.get(jobs.HEALTH, "web"))["State"] == health
