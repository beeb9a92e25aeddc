"""Scheduler.Simulate and Scheduler.Rebalance on a running server."""

import asyncio

import pytest

from nomadpy.models.calls import Rebalance, WhatIf
from nomadpy.models.scheduling.what_if import RebalanceRequest, WhatIfRequest
from nomadpy.rpc.methods import scheduler
from nomadpy.runtime.errors import NomadError
from tests.support.server.server_world import body, job, running


async def test_simulation_reports_moves_without_applying_them() -> None:
    async with running() as world:
        node_a, node_b = await world.node("n0"), await world.node("n1")
        await world.register(job("web", count=2))
        await world.sync_until(
            [node_a, node_b], lambda: len(node_a.wanted()) + len(node_b.wanted()) == 2
        )
        await world.settled()
        index = world.state.index
        home = node_a if node_a.wanted() else node_b
        request = WhatIfRequest(nodes_down=[home.node.name], jobs=[job("new", cpu=99_999)])
        result = body(await world.call(scheduler.SIMULATE, WhatIf(request=request)))
        assert len(result["Moved"]) == len(home.wanted())
        assert [row["JobID"] for row in result["Unplaced"]] == ["new"]
        assert world.state.index == index
        with pytest.raises(NomadError, match="Missing job task groups"):
            await world.call(scheduler.SIMULATE, WhatIf(request=WhatIfRequest(jobs=[{"ID": "x"}])))


async def test_moves_are_previewed_and_then_applied() -> None:
    async with running(scheduler_algorithm="spread") as world:
        first = await world.node("n0")
        for name in "abcd":
            await world.register(job(name, cpu=400))
        await world.sync_until([first], lambda: len(first.wanted()) == 4)
        await world.sync_until(
            [first], lambda: all(a.client_status == "running" for a in first.wanted())
        )
        second = await world.node("n1")
        request = RebalanceRequest(dry_run=True)
        dry = body(await world.call(scheduler.REBALANCE, Rebalance(request=request)))
        assert (len(dry["Moves"]), dry["EvalIDs"]) == (2, [])
        assert len(first.wanted()) == 4
        applied = body(await world.call(scheduler.REBALANCE, Rebalance(request=RebalanceRequest())))
        assert len(applied["EvalIDs"]) == 2
        await world.sync_until([first, second], lambda: len(second.wanted()) == 2)
        assert len(first.wanted()) == 2
        with pytest.raises(NomadError, match="goal must be pack, spread or relieve"):
            await world.call(scheduler.REBALANCE, Rebalance(request=RebalanceRequest(goal="best")))
        with pytest.raises(NomadError, match='job "e" not found'):
            await world.call(scheduler.REBALANCE, Rebalance(request=RebalanceRequest(job_id="e")))


async def test_concurrent_requests_respect_group_availability() -> None:
    async with running(scheduler_algorithm="spread") as world:
        first = await world.node("n0")
        await world.register(job(count=4, cpu=400, group={"Availability": {"MinUp": "3"}}))
        await world.sync_until([first], lambda: len(first.wanted()) == 4)
        await world.sync_until(
            [first], lambda: all(a.client_status == "running" for a in first.wanted())
        )
        await world.node("n1")
        request = Rebalance(request=RebalanceRequest(max_per_job=4))
        results = await asyncio.gather(
            *(world.call(scheduler.REBALANCE, request) for _ in range(2))
        )
        assert sorted(len(body(response)["Moves"]) for response in results) == [0, 1]
