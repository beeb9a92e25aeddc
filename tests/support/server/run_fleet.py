"""Scripted nodes that execute runs on virtual time. A task fails at once on a broken node or with a bad input."""

import asyncio

from nomadpy.state.schema import RUNS
from tests.support.server.run_world import exit_with, live, submit
from tests.support.server.server_world import SECOND

BAD = "bad"
"""The value of the parameter `n` that no node can process."""
TICK_S = 0.5


def retries(attempts):
    policy = {"Interval": 86_400 * SECOND, "Delay": 5 * SECOND, "DelayFunction": "constant"}
    return {"ReschedulePolicy": {"Attempts": attempts, "Unlimited": False, **policy}}


ONE_RETRY = retries(1)
"""The default of batch jobs."""


class Fleet:
    """`started` lists the allocations in the order in which the nodes saw them. `run_s` has the durations by job."""

    def __init__(self, world, nodes, broken):
        self.world, self.nodes, self.broken = world, nodes, set(broken)
        self.started, self.run_s = [], {}
        self._due = {}

    @classmethod
    async def of(cls, world, count, broken=()):
        return cls(world, [await world.node(f"n{number}") for number in range(count)], broken)

    async def submit(self, count, job_id="work", bad=()):
        inputs = (BAD if number in bad else str(number) for number in range(count))
        return [await submit(self.world, job_id, meta={"n": value}) for value in inputs]

    async def tick(self):
        now_s = asyncio.get_running_loop().time()
        for node in self.nodes:
            for alloc in live(node):
                if alloc.job.type != "batch":
                    continue
                if alloc.id not in self._due:
                    self.started.append(alloc)
                    self._due[alloc.id] = now_s + self.run_s.get(job_of(alloc), 4)
                if node.node.name in self.broken or (alloc.job.meta or {}).get("n") == BAD:
                    await exit_with(node, alloc, 1)
                elif now_s >= self._due[alloc.id]:
                    await exit_with(node, alloc)
        await asyncio.sleep(TICK_S)

    async def run_for(self, seconds):
        for _ in range(int(seconds / TICK_S)):
            await self.tick()

    async def finish(self, runs, seconds=600):
        """Execute until these runs have finished, and return their states."""
        for _ in range(int(seconds / TICK_S)):
            rows = self.world.state.rows(RUNS)
            results = [rows.get(run["ID"]).run for run in runs]
            if all(run.finished for run in results):
                return [run.state for run in results]
            await self.tick()
        raise AssertionError(f"not finished after {seconds} s: {[run.state for run in results]}")

    def started_on(self, name):
        return [alloc for alloc in self.started if alloc.node_name == name]


def job_of(alloc):
    return alloc.job.parent_id or alloc.job_id
