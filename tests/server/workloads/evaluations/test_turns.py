"""Batch jobs of one namespace and priority take turns, and the runs of each keep their order."""

import asyncio
import random

import pytest

from nomadpy.models.allocations.outcome import OUTPUTS_REJECTED
from nomadpy.models.scheduling.precedence import KEPT_TURN
from nomadpy.rpc.methods import runs
from nomadpy.scheduler.turns import MAX_JOBS
from tests.support.server.run_fleet import Fleet, job_of
from tests.support.server.run_world import batch, exit_with, live, placed, submit, work
from tests.support.server.server_world import running


async def backlog(world, cpu=1000, count=20):
    fleet = await Fleet.of(world, 1)
    await world.register(work(cpu=cpu))
    await fleet.submit(count)
    await fleet.run_for(1)
    return fleet


@pytest.mark.parametrize("cpu", [500, 1000, 2000], ids=["smaller", "same", "larger"])
async def test_a_backlog_does_not_hold_up_another_job(cpu):
    async with running() as world:
        fleet = await backlog(world)
        await world.register(work("other", cpu=cpu))
        await fleet.finish(await fleet.submit(1, "other"))
        assert [job_of(alloc) for alloc in fleet.started].index("other") <= 3


async def test_three_jobs_share_one_slot_in_turn_and_in_order_through_an_election():
    async with running(3) as world:
        fleet = await Fleet.of(world, 1)
        queued = []
        for name in "abc":
            await world.register(work(name, cpu=2000))
            queued += await fleet.submit(5, name)
        await fleet.run_for(20)
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        await fleet.finish(queued)
        order = [(job_of(alloc), alloc.job.meta["n"]) for alloc in fleet.started]
        assert [name for name, _ in order[1:13]] == list("abc" * 4)
        for name in "abc":
            assert [n for owner, n in order if owner == name] == list("01234")


async def test_no_job_starves_among_more_jobs_than_a_pass_compares():
    async with running() as world:
        fleet = await Fleet.of(world, 1)
        await world.register(work(cpu=250))
        await fleet.submit(80)
        queued = []
        for number in range(MAX_JOBS + 8):
            await world.register(work(f"job{number}", cpu=250))
            queued += await fleet.submit(1, f"job{number}")
        await fleet.finish(queued)
        assert [job_of(alloc) for alloc in fleet.started].count("work") < 40


async def test_a_run_with_rejected_outputs_uses_up_its_turn():
    async with running() as world:
        fleet = await Fleet.of(world, 1)
        (node,) = fleet.nodes
        for name in "ab":
            await world.register(work(name, cpu=2000))
            await fleet.submit(4, name)
        await world.settled()
        order = ""
        for _ in range(7):
            (alloc,) = await placed(node)
            order += job_of(alloc)
            await exit_with(node, alloc, 1, client_description=OUTPUTS_REJECTED + "a link")
            await world.settled()
        assert order[1:] == "ababab"


async def test_long_runs_do_not_collect_all_the_capacity():
    async with running() as world:
        fleet = await Fleet.of(world, 1)
        fleet.run_s = {"slow": 10_000, "quick": 1}
        for name in ("quick", "slow"):
            await world.register(work(name, cpu=500))
            await fleet.submit(24, name)
        await fleet.run_for(10)
        assert [job_of(alloc) for alloc in live(fleet.nodes[0])].count("slow") == 2


async def test_a_plain_job_with_many_instances_does_not_hold_up_another():
    async with running() as world:
        fleet = await Fleet.of(world, 1)
        await world.register(batch("many", cpu=1000, count=20))
        await fleet.run_for(1)
        await world.register(batch("one", cpu=1000))
        await fleet.finish([await world.get(runs.GET, "one")])
        assert len(fleet.started) <= 6


async def test_a_run_that_can_never_fit_neither_holds_capacity_nor_costs_its_job_the_turn():
    async with running() as world:
        fleet = await backlog(world)
        await world.register(work("other", cpu=1000, RunPolicy={"MaxCPU": 9000}))
        await submit(world, "other", cpu=9000)
        await fleet.finish(await fleet.submit(1, "other"), seconds=15)
        await fleet.run_for(5)
        assert len(live(fleet.nodes[0])) == 2


async def test_a_run_says_that_it_waits_for_its_turn_and_starts_when_the_other_is_canceled():
    async with running() as world:
        fleet = await Fleet.of(world, 1)
        for name, cpu in (("work", 1000), ("large", 2000)):
            await world.register(work(name, cpu=cpu))
        await fleet.submit(1)
        await world.settled()
        large = await submit(world, "large")
        await world.settled()
        run = await submit(world)
        await world.settled()
        assert KEPT_TURN in (await world.get(runs.GET, run["ID"]))["Reason"]
        await world.write(runs.CANCEL, large["ID"])
        await world.until(lambda: live(fleet.nodes[0], run["RunJobID"]), seconds=2)


@pytest.mark.parametrize("seed", range(6))
async def test_jobs_never_all_yield_to_each_other_and_each_keeps_its_order(seed):
    rng = random.Random(seed)
    async with running(seed=seed) as world:
        fleet = await Fleet.of(world, rng.choice((1, 2, 3)))
        queued, names = [], list("abcd")
        for name in names:
            await world.register(work(name, cpu=rng.choice((500, 1000, 1500, 2000))))
            fleet.run_s[name] = rng.choice((0, 1, 3))
        for number in range(30):
            name = rng.choice(names)
            queued.append(await submit(world, name, meta={"n": f"{number:02}"}))
            if number % 10 == 5:
                await world.register(batch(f"plain{number}", cpu=1000, count=rng.choice((1, 4))))
            await fleet.run_for(rng.choice((0, 0, 0.5)))
        await world.settled()
        while any(evaluation.status == "blocked" for evaluation in world.state.evals()):
            assert any(live(node) for node in fleet.nodes)
            await fleet.tick()
        assert set(await fleet.finish(queued)) == {"succeeded"}
        for name in names:
            runs_of_job = [alloc for alloc in fleet.started if job_of(alloc) == name]
            runs_of_job.sort(key=lambda alloc: alloc.job.meta["n"])
            placed_at = [alloc.create_time for alloc in runs_of_job]
            assert placed_at == sorted(placed_at)


async def test_freed_capacity_wakes_only_the_jobs_whose_turn_is_next():
    async with running() as world:
        fleet = await Fleet.of(world, 1)
        (node,) = fleet.nodes
        for number in range(30):
            await world.register(work(f"job{number:02}", cpu=2000))
            await fleet.submit(2, f"job{number:02}")
        await world.settled()
        order = []
        for _ in range(5):
            (alloc,) = await placed(node)
            order.append(job_of(alloc))
            index = world.state.index
            await exit_with(node, alloc, 0)
            await asyncio.sleep(1)
            assert sum(evaluation.modify_index > index for evaluation in world.state.evals()) < 15
        assert len(set(order[1:])) == 4

        nodes = [await world.node(f"n{number}") for number in range(1, 21)]
        await world.until(lambda: all(map(live, nodes)), seconds=5)
