"""Measure the server CPU time of one completion against the number of queued runs.

python -m bench.backlog [--queued 300 3000 30000] [--completions 200] [--limit capacity|max_running] [--profile]

One real server runs on virtual time, with a scripted node that has capacity for one run. A completion is the node's two reports,
the result, the placement of the next run, their health records, and a dispatch that refills the queue. Completions are a
virtual second apart, so the leader's periodic work is included. Sockets, the disk and Python's cycle collector are not.
Exits with 1 if the longest queue costs more than twice as much as the shortest.
"""

import argparse
import asyncio
import contextlib
import cProfile
import functools
import gc
import sys
import time
from unittest import mock

from bench.virtual_api import virtual_cluster
from nomadpy.models.calls import JobDispatch
from nomadpy.rpc.methods import jobs
from nomadpy.simulator.disk import MemoryFiles
from nomadpy.simulator.loop import run
from nomadpy.state.schema import RUNS, RunPhase
from tests.support.server.server_world import FakeNode, World, job

MAX_RATIO = 2.0
_WARM_UP = 10
_PER_JOB = 7500
"""A job with `max_running` queues at most 10,000 runs, so a longer backlog is spread over several jobs."""


async def cpu_ms_per_completion(
    queued: int, completions: int, limit: str, profile: cProfile.Profile | None = None
) -> float:
    """Raises RuntimeError unless every completion recorded a result."""
    async with virtual_cluster(1) as cluster:
        world = cluster.world
        node = await world.node()
        names = [f"work{n // _PER_JOB if limit == 'max_running' else 0}" for n in range(queued)]
        rules = {"MaxRunning": 1} if limit == "max_running" else {}
        for name in dict.fromkeys(names):
            await world.register(
                job(name, Type="batch", Update=None, cpu=1500, ParameterizedJob=rules)
            )
        for start in range(0, queued, 100):
            await asyncio.gather(*(_dispatch(world, name) for name in names[start : start + 100]))
        await asyncio.sleep(60)
        await world.settled()
        await _complete(node, _WARM_UP)
        started_s = time.process_time()
        with profile or contextlib.nullcontext():
            await _complete(node, completions)
        used_s = time.process_time() - started_s
        rows = world.state.rows(RUNS)
        results = sum(
            rows.count("phase", ("default", name, RunPhase.FINISHED)) for name in set(names)
        )
        if results != _WARM_UP + completions:
            raise RuntimeError(f"{_WARM_UP + completions} completions recorded {results} results")
        return used_s * 1000 / completions


async def _dispatch(world: World, job_id: str) -> None:
    await world.call(jobs.DISPATCH, JobDispatch(job_id=job_id))


async def _complete(node: FakeNode, count: int) -> None:
    for _ in range(count):
        (alloc,) = node.world.state.live_batch_allocs()
        await node.report(alloc, status="running")
        await node.report(alloc, status="complete")
        await _dispatch(node.world, alloc.job_id.partition("/")[0])
        await asyncio.sleep(1)


def main() -> int:
    """Print one row for each queue length."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--queued", type=int, nargs="+", default=[300, 3000, 30_000])
    parser.add_argument("--completions", type=int, default=200)
    parser.add_argument("--limit", choices=("capacity", "max_running"), default="capacity")
    parser.add_argument("--profile", action="store_true", help="also print where the time goes")
    options = parser.parse_args()
    gc.disable()
    costs = []
    print("Queued  CPU ms per completion  Ratio")
    for queued in sorted(options.queued):
        profile = cProfile.Profile() if options.profile else None
        measure = functools.partial(
            cpu_ms_per_completion, queued, options.completions, options.limit, profile
        )
        # Simulating a sync takes time in proportion to the size of the log.
        with mock.patch.object(MemoryFiles, "sync_content"):
            costs.append(run(measure))
        print(f"{queued:6}  {costs[-1]:21.1f}  {costs[-1] / costs[0]:5.2f}", flush=True)
        if profile:
            profile.print_stats("cumulative")
        gc.collect()
    return int(costs[-1] > MAX_RATIO * costs[0])


if __name__ == "__main__":
    sys.exit(main())
