"""The cost of thousands of concurrent agents and readers, measured by counting instead of timing."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.rpc.methods import deployments, evals, nodes
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop import task_pacing
from nomadpy.server.cluster.nodes.node_agents import NODE_WRITES_AT_ONCE
from nomadpy.server.kernel.reads import listing
from nomadpy.server.workloads.allocations import reports as alloc_reports
from tests.support.server.server_world import job, running


async def test_burst_resumes_in_order_and_in_small_batches():
    turns, passed = task_pacing.Turns(), []

    async def run_reader(number):
        await turns.take()
        passed.append(number)

    async with asyncio.TaskGroup() as tasks:
        burst = [tasks.create_task(run_reader(number)) for number in range(500)]
        await asyncio.sleep(0)
        for gone in burst[100:200]:
            gone.cancel()
        while (before := len(passed)) < 400:
            await asyncio.sleep(0)
            assert len(passed) - before <= task_pacing.AT_ONCE
    assert passed == [*range(100), *range(200, 500)]


async def busy_nodes(world, count):
    fleet = [await world.node(f"n{number}") for number in range(count)]
    await world.register(job(count=count, cpu=1500))
    await world.until(lambda: all(node.allocs() for node in fleet))
    return fleet


async def test_concurrent_reports_share_an_entry_and_an_evaluation():
    async with running() as world:
        fleet = await busy_nodes(world, 20)
        replies = await asyncio.gather(*(n.report(*n.allocs(), status="failed") for n in fleet))
        assert len({reply.index for reply in replies}) == 1
        assert {alloc.client_status for alloc in world.state.allocs()} == {"failed"}
        created = [e for e in world.state.evals() if e.create_index == replies[0].index]
        assert [e.triggered_by for e in created] == ["alloc-failure"]


async def test_reports_that_are_too_large_together_get_an_entry_each(monkeypatch):
    monkeypatch.setattr(alloc_reports, "ENTRY_BYTES", 1)
    async with running() as world:
        fleet = await busy_nodes(world, 3)
        replies = await asyncio.gather(*(node.report(*node.allocs()) for node in fleet))
        assert len({reply.index for reply in replies}) == 3


async def test_every_report_of_an_entry_that_was_not_written_fails():
    async with running(3) as world, asyncio.TaskGroup() as tasks:
        reports = alloc_reports.AllocReports(world.followers[0].server.core)
        writer = tasks.create_task(reports.run())
        writes = [
            asyncio.ensure_future(reports.write(name, [Allocation(id=name)])) for name in "ab"
        ]
        for write in writes:
            with pytest.raises(NomadError):
                await write
        writer.cancel()


async def test_a_backlog_longer_than_agents_wait_writes_each_report_about_once(monkeypatch):
    monkeypatch.setattr(alloc_reports, "ENTRY_BYTES", 1)
    rng, entries = random.Random(1), []

    async def propose(command):
        entries.append(command)
        await asyncio.sleep(0.1)
        return SimpleNamespace(index=len(entries))

    async def agent(name):
        await asyncio.sleep(rng.uniform(0, 10))
        while True:
            try:
                async with asyncio.timeout(10):
                    return await reports.write(name, [Allocation(id=name)])
            except TimeoutError:
                await asyncio.sleep(rng.uniform(0.2, 1))

    async with running() as world, asyncio.TaskGroup() as tasks:
        core = world.leader.server.core
        reports = alloc_reports.AllocReports(
            SimpleNamespace(
                propose=propose, snapshot=core.snapshot, clock=core.clock, entropy=core.entropy
            )
        )
        writer = tasks.create_task(reports.run())
        await asyncio.gather(*(agent(f"n{number}") for number in range(600)))
        writer.cancel()
    assert 600 <= len(entries) < 630


async def test_agent_wakes_for_server_changes_but_not_its_own_reports():
    async with running() as world:
        (node,) = await busy_nodes(world, 1)
        woken = []
        world.leader.store.watch([("assigned", node.id)], woken.append)
        await node.report(*node.allocs())
        assert not woken
        await world.register(job(count=0, cpu=1500))
        await world.until(lambda: woken)


async def test_user_write_does_not_wait_behind_node_registrations():
    async with running() as world, asyncio.TaskGroup() as tasks:
        for number in range(300):
            tasks.create_task(world.node(f"n{number}"))
        await asyncio.sleep(0)
        await world.register(job(count=0))
        assert world.state.node_count() <= 3 * NODE_WRITES_AT_ONCE


@pytest.mark.parametrize(
    ("method", "field"),
    [
        (nodes.ALLOCATIONS, "node_id"),
        (evals.ALLOCATIONS, "eval_id"),
        (deployments.ALLOCATIONS, "deployment_id"),
    ],
    ids=["node", "evaluation", "deployment"],
)
async def test_others_are_served_between_the_large_rows_of_a_list(method, field, monkeypatch):
    monkeypatch.setattr(listing, "STEP_BYTES", 100)
    async with running() as world:
        node = await world.node()
        await world.register(job(count=15, Update={"MaxParallel": 1}))
        owner = getattr((await world.until(node.allocs))[0], field)
        reading = asyncio.ensure_future(world.get(method, owner, allow_stale=True))
        pauses = 0
        while not reading.done():
            pauses += 1
            await asyncio.sleep(0)
        assert pauses >= len(reading.result()) == 15
