"""A run waits for its NotBefore time and for its job's rate limit, with or without warm workers."""

import asyncio
import itertools

import pytest

from nomadpy.models.calls import Write
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import NomadError
from tests.support.server.run_world import finish, live, placed, submit, work
from tests.support.server.server_world import SECOND, body, running
from tests.support.server.worker_world import worker_pool


def now_ns(world):
    return world.leader.server.core.clock.now_ns()


async def test_a_scheduled_run_takes_no_slot_and_starts_on_time_after_an_election():
    async with running(3) as world:
        node = await world.node()
        await world.register(work(max_running=1))
        start_ns = now_ns(world) + 60 * SECOND
        later = await submit(world, not_before=start_ns, start_within=5 * SECOND)
        assert later["Reason"].startswith("waiting until 20")
        now = await submit(world)
        assert now["QueuePosition"] == 1
        assert (await finish(node, now))["State"] == "succeeded"
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        await world.until(lambda: live(node), seconds=70)
        assert 0 <= (await finish(node, later))["StartTime"] - start_ns < SECOND


async def test_a_due_run_still_waits_for_a_slot():
    async with running() as world:
        node = await world.node()
        await world.register(work(max_running=1))
        later = await submit(world, not_before=now_ns(world) + 5 * SECOND)
        first = await submit(world)
        await asyncio.sleep(10)
        assert len(live(node)) == 1
        await finish(node, first)
        await placed(node, later["RunJobID"])


async def test_a_scheduled_run_can_be_canceled_and_repeating_it_keeps_its_time():
    async with running() as world:
        node = await world.node()
        await world.register(work())
        run = await submit(world, key="a", not_before=now_ns(world) + 5 * SECOND)
        assert (await submit(world, key="a", not_before=now_ns(world)))["ID"] == run["ID"]
        assert body(await world.call(runs.CANCEL, Write(id=run["ID"])))["State"] == "canceled"
        await asyncio.sleep(10)
        assert not node.allocs()
        for not_before in (1_800_000_000, now_ns(world) * 2):
            with pytest.raises(NomadError, match="NotBefore must be"):
                await submit(world, not_before=not_before)


async def test_a_scheduled_run_starts_no_worker_before_its_time():
    async with worker_pool(hosts=1) as pool:
        await pool.deploy(Max=1)
        start_ns = now_ns(pool.world) + 20 * SECOND
        run_id = await pool.start(not_before=start_ns)
        await asyncio.sleep(19)
        assert not pool.hosts[0].driver.started
        assert 0 <= (await pool.result(run_id)).start_time - start_ns < 3 * SECOND


def check_rate(start_times_ns, rate):
    """No stretch of runs is faster than the rate, beyond the burst, and all of them are not much slower."""
    times_s = sorted(time_ns / SECOND for time_ns in start_times_ns)
    for (first, first_s), (last, last_s) in itertools.combinations(enumerate(times_s), 2):
        assert last - first <= rate * (last_s - first_s + 0.15) + 1
    assert times_s[-1] - times_s[0] < len(times_s) / rate * 1.2


@pytest.mark.parametrize("rate", [0.5, 4, 50])
async def test_warm_runs_start_at_the_rate_even_after_waiting_for_a_worker(rate):
    async with worker_pool(hosts=1) as pool:
        pool.policy = {"MaxRate": rate}
        await pool.deploy(Concurrency=20)
        run_ids = [await pool.start(0.01) for _ in range(max(10, int(2 * rate)))]
        check_rate([(await pool.result(run_id)).start_time for run_id in run_ids], rate)


async def test_runs_start_at_the_rate_until_the_limit_is_removed():
    async with running() as world:
        node = await world.node()
        await world.register(work(cpu=20, memory=20, RunPolicy={"MaxRate": 0.5}))
        submitted = [await submit(world) for _ in range(12)]
        await world.until(lambda: len(live(node)) == 5)
        check_rate([world.state.run(run["ID"]).run.start_time for run in submitted[:5]], 0.5)
        await world.register(work(cpu=20, memory=20))
        await world.until(lambda: len(live(node)) == 12, seconds=3)


async def test_the_settings_are_rejected_until_an_upgrade_is_finalized():
    async with running(log_formats=(1, 15)) as world:
        await world.register(work())
        with pytest.raises(NomadError, match="NotBefore requires log format 16"):
            await submit(world, not_before=now_ns(world))
        for policy in ({"MaxRate": 1}, {"Workers": {"BatchSize": 2}}, {"Workers": {"MaxRuns": 2}}):
            with pytest.raises(NomadError, match="requires log format 16"):
                await world.register(work(RunPolicy=policy))
