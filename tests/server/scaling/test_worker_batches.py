"""A worker takes several waiting runs in one request, and each keeps its own result."""

from collections import Counter

import pytest

from nomadpy.models.calls import Write
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import NomadError
from tests.support.server.server_world import SECOND
from tests.support.server.worker_world import worker_pool


async def test_a_batch_starts_when_it_is_full_or_its_wait_is_over():
    async with worker_pool(hosts=1) as pool:
        await pool.deploy(Min=1, BatchSize=4, BatchWait=5 * SECOND)
        run_ids = [await pool.start(0.1) for _ in range(6)]
        results = [await pool.result(run_id) for run_id in run_ids]
        batches = Counter(pool.executions(run_id)[0].starts_s // 1 for run_id in run_ids)
        assert list(batches.values()) == [4, 2]
        waits_s = [(run.finish_time - run.submit_time) // SECOND for run in results]
        assert waits_s == [0, 0, 0, 0, 5, 5]


async def test_each_run_of_a_batch_has_its_own_retries_and_cancel():
    async with worker_pool(hosts=1) as pool:
        await pool.deploy(Min=1, BatchSize=3, BatchWait=SECOND)
        run_ids = [await pool.start(10, ends) for ends in ("succeeded", "failed", "succeeded")]
        await pool.world.until(lambda: pool.executions(run_ids[2]))
        await pool.world.call(runs.CANCEL, Write(id=run_ids[2]))
        assert [(await pool.result(run_id)).state for run_id in run_ids] == [
            "succeeded",
            "failed",
            "canceled",
        ]
        assert [len(pool.executions(run_id)) for run_id in run_ids] == [1, 3, 1]
        assert len(pool.hosts[0].driver.started) == 1


async def test_a_run_that_hangs_its_batch_times_out_alone():
    async with worker_pool(hosts=1) as pool:
        await pool.deploy(Min=1, BatchSize=3, BatchWait=SECOND)
        run_ids = [await pool.start(seconds, time_limit=5 * SECOND) for seconds in (1, 10_000, 1)]
        states = [(await pool.result(run_id)).state for run_id in run_ids]
        assert states == ["succeeded", "timed_out", "succeeded"]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"BatchWait": SECOND}, "requires a batch_size"),
        ({"BatchSize": 257}, "between 1 and 256"),
        ({"BatchSize": 200, "Concurrency": 6}, "at most 1024"),
        ({"MaxRuns": -1}, "max_runs must be"),
    ],
)
async def test_invalid_settings_are_rejected(settings, message):
    async with worker_pool(hosts=0) as pool:
        with pytest.raises(NomadError, match=message):
            await pool.deploy(**settings)
