"""A periodic job whose schedule is disabled."""

import asyncio

from nomadpy.models.calls import JobDeregister
from nomadpy.rpc.methods import jobs
from tests.support.server.server_world import job, running

DISABLED = job(
    Type="batch", Update=None, Periodic={"Enabled": False, "SpecType": "cron", "Spec": "* * * * *"}
)


async def test_job_runs_neither_immediately_nor_on_schedule():
    async with running() as world:
        await world.node()
        assert not (await world.register(DISABLED))["EvalID"]
        await asyncio.sleep(70)
        assert not list(world.state.evals())


async def test_stopping_the_job_stops_allocations_of_an_earlier_version():
    async with running() as world:
        node = await world.node()
        await world.register(job(Type="batch", Update=None))
        await world.until(node.wanted)
        await world.register(DISABLED)
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web"))
        await world.settled()
        assert not node.wanted()
