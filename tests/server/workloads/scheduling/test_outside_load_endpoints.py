"""Outside load on a running server: reports, the setting, warnings and relief."""

from nomadpy.models import calls
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.nodes.outside_load import OUTSIDE_LOAD_ATTRIBUTE, OVERLOADED_ATTRIBUTE
from nomadpy.models.scheduling.what_if import RebalanceRequest
from nomadpy.rpc.methods import jobs, nodes, operator, scheduler
from tests.support.server.server_world import body, job, running

LOADED = {OUTSIDE_LOAD_ATTRIBUTE: "cpu=0,memory=999999,disk=0", OVERLOADED_ATTRIBUTE: "memory"}


async def test_report_is_one_write_and_moves_nothing_until_a_rebalance() -> None:
    async with running() as world:
        busy = await world.node("n0")
        await world.register(job("web"))
        await world.sync_until(
            [busy], lambda: [a.client_status for a in busy.wanted()] == ["running"]
        )
        idle = await world.node("n1")
        await world.settled()
        index = world.state.index
        await busy.register(attributes={**busy.node.attributes, **LOADED})
        await world.settled()
        assert (world.state.index, len(busy.wanted())) == (index + 1, 1)
        rows = await world.get(nodes.LIST)
        pressures = {row["Name"]: row.get("Pressure") for row in rows}
        assert pressures == {"n0": "memory overloaded", "n1": None}
        result = await world.call(scheduler.REBALANCE, calls.Rebalance(request=RebalanceRequest()))
        assert body(result)["Goal"] == "relieve"
        await world.sync_until([busy, idle], lambda: len(idle.wanted()) == 1)


async def test_plan_warns_of_an_overload_unless_the_setting_is_off() -> None:
    async with running() as world:
        node = await world.node("n0")
        await node.register(attributes={**node.node.attributes, **LOADED})

        async def warnings() -> str:
            return body(await world.call(jobs.PLAN, calls.JobWrite(job=job("web"))))["Warnings"]

        assert "n0 lacks free memory" in await warnings()
        config = SchedulerConfiguration(ignore_outside_load=True)
        await world.call(
            operator.SET_SCHEDULER_CONFIGURATION, calls.SchedulerConfigWrite(config=config)
        )
        assert "lacks free memory" not in await warnings()
