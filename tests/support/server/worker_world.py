"""A job with warm workers on simulated servers and real agents, whose tasks are scripted."""

import asyncio
import contextlib

from nomadpy.feature_state.warm_runs import WORKERS
from nomadpy.models.calls.runs import LogRead
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.methods import run_files, runs
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.real_agents.scripted_workers import KEEPS_RESULTS
from nomadpy.state.engine.table import values
from tests.support.server.run_world import submit
from tests.support.server.server_world import SECOND, running


class WorkerPool:
    """The job "work". keeps_results: whether its task behaves like `sdk.serve`."""

    def __init__(self, world, hosts):
        self.world = world
        self.hosts = hosts
        self.keeps_results = True
        self.retries = 2
        self.memory_mb = 20
        self.policy = {}
        self.workers = {}
        self.version = "1"

    async def deploy(self, **workers):
        """Register the job with these changes to its `workers` block, and wait for its minimum."""
        self.workers |= workers
        env = {"VERSION": self.version} | ({KEEPS_RESULTS: "1"} if self.keeps_results else {})
        task = {
            "Name": "task",
            "Driver": "mock_driver",
            "Env": env,
            "Resources": {"CPU": 20, "MemoryMB": self.memory_mb},
        }
        group = {
            "Name": "group",
            "RestartPolicy": {"Attempts": self.retries, "Delay": SECOND, "Mode": "fail"},
            "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
            "Tasks": [task],
        }
        await self.world.register(
            {
                "ID": "work",
                "Type": "batch",
                "ParameterizedJob": {
                    "MetaRequired": ["seconds", "ends"],
                    "MetaOptional": ["streams"],
                },
                "RunPolicy": self.policy | {"Workers": self.workers},
                "TaskGroups": [group],
            }
        )
        minimum = self.workers.get("Min", 0)
        await self.world.until(lambda: len(self.responding()) >= minimum, "the workers")

    def responding(self):
        """Return the allocation IDs of the workers."""
        return [row.alloc_id for row in values(self.world.state.rows(WORKERS))]

    async def start(self, seconds=0.5, ends="succeeded", *, streams=False, **fields):
        """Submit a run, and return its ID."""
        meta = {"seconds": str(seconds), "ends": ends} | ({"streams": "1"} if streams else {})
        return (await submit(self.world, meta=meta, **fields))["ID"]

    async def result(self, run_id, seconds=600):
        """Return the finished run."""
        await self.world.get(runs.GET, run_id)
        await self.world.until(
            lambda: self.world.state.run(run_id).run.finished, "a result", seconds=seconds
        )
        return self.world.state.run(run_id).run

    def executions(self, run_id):
        """Return what the tasks have really executed for a run, in order."""
        ledger = (execution for host in self.hosts for execution in host.executions)
        return sorted(
            (item for item in ledger if item.run_id == run_id), key=lambda item: item.starts_s
        )

    def task_of(self, alloc_id):
        """Return a worker's host and process."""
        [found] = [
            (host, process)
            for host in self.hosts
            for process in host.driver.running()
            if process.config.alloc_id == alloc_id
        ]
        return found

    async def follow(self, run_id, pieces):
        """Add each piece of a run's output to a list, until the run has finished."""
        cursor = ""
        while not pieces or not pieces[-1].finished:
            request = LogRead(
                run_id=run_id, cursor=cursor, options=QueryOptions(wait_ns=20 * SECOND)
            )
            pieces.append(await self.world.call(run_files.READ_LOG, request))
            cursor = pieces[-1].cursor


@contextlib.asynccontextmanager
async def worker_pool(hosts=2, seed=1):
    async with running(seed=seed) as world:
        clients = [RealClient(world.cluster, number) for number in range(hosts)]
        for client in clients:
            client.calm = True
            client.start()
        try:
            await world.until(
                lambda: sum(node.status == "ready" for node in world.state.nodes()) == hosts
            )
            await asyncio.sleep(1)
            yield WorkerPool(world, clients)
            assert not world.cluster.broken
        finally:
            for client in clients:
                await client.crash(power=False)
