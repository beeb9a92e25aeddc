"""A worker that keeps failing where others succeed is replaced. Bad inputs replace none."""

import asyncio

import pytest

from nomadpy.runtime.entropy import SeededEntropy
from tests.support.server.worker_world import worker_pool


def starts(pool):
    return sum(len(host.driver.started) for host in pool.hosts)


@pytest.mark.parametrize("pause_s", [0, 3])
@pytest.mark.parametrize(("retries", "most_failures"), [(1, 0), (0, 8)])
async def test_a_broken_worker_is_replaced(retries, most_failures, pause_s):
    async with worker_pool(hosts=1) as pool:
        pool.retries = retries
        await pool.deploy(Min=2)
        victim = min(pool.responding())
        pool.task_of(victim)[1].is_broken = True
        run_ids = []
        for _ in range(30):
            run_ids.append(await pool.start())
            await asyncio.sleep(pause_s)
        states = [(await pool.result(run_id)).state for run_id in run_ids]
        assert states.count("failed") <= most_failures
        await pool.world.until(
            lambda: victim not in pool.responding() and len(pool.responding()) == 2
        )
        events = pool.world.state.alloc(victim).task_states["task"].events
        assert any(
            "runs in a row while other workers succeeded" in event.display_message
            for event in events
        )


@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("bad_share", [0.3, 1])
async def test_bad_inputs_replace_no_worker(retries, bad_share):
    entropy = SeededEntropy("inputs")
    async with worker_pool(hosts=1) as pool:
        pool.retries = retries
        await pool.deploy(Min=2)
        endings = [
            "failed" if entropy.uniform(0, 1) < bad_share else "succeeded" for _ in range(80)
        ]
        run_ids = [await pool.start(0.01 if ends == "failed" else 0.5, ends) for ends in endings]
        assert [(await pool.result(run_id)).state for run_id in run_ids] == endings
        assert starts(pool) == 2


async def test_a_worker_is_restarted_after_its_max_runs():
    async with worker_pool(hosts=1) as pool:
        await pool.deploy(Min=1, MaxRuns=3)
        run_ids = [await pool.start() for _ in range(7)]
        assert {(await pool.result(run_id)).instances[0].attempts for run_id in run_ids} == {1}
        processes = [id(pool.executions(run_id)[0].process) for run_id in run_ids]
        assert [processes.count(process) for process in dict.fromkeys(processes)] == [3, 3, 1]


@pytest.mark.parametrize(("hosts", "overlaps"), [(1, False), (2, True)])
async def test_a_replacement_starts_early_only_where_both_fit(hosts, overlaps):
    async with worker_pool(hosts=hosts) as pool:
        memory_mb = [node.node_resources.memory.memory_mb for node in pool.world.state.nodes()]
        pool.memory_mb = max(memory_mb) // 2 + 1
        if min(memory_mb) < pool.memory_mb:
            pytest.fail("the seed's hosts differ too much")
        await pool.deploy(Min=1)
        long_id = await pool.start(40)
        pool.version = "2"
        await pool.deploy()
        short = await pool.result(await pool.start())
        long = await pool.result(long_id)
        assert (short.finish_time < long.finish_time) == overlaps
