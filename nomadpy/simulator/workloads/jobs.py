"""Simulated users, each of which owns one job and keeps changing it through any reachable server.

They track both acknowledged and indeterminate writes.
"""

import asyncio
from typing import Any

import msgspec

from nomadpy.models.calls import JobDeregister, JobWrite
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import IndefiniteError, NomadError
from nomadpy.simulator.cluster import SimCluster

CALL_TIMEOUT_S = 20.0
SCALED_TO = 3
"""The count that the autoscaler gives to groups with a scaling policy, whatever their users register."""


At = tuple[int, bool]
"""A job's state: its generation, and whether it is stopped."""

NOWHERE: At = (0, True)
"""The state of a job that does not exist."""


class Promise(msgspec.Struct):
    """What a job's owner knows: its state as acknowledged at `acknowledged_at`, and the states that indeterminate writes may
    have produced since.

    `acknowledged` can hold several states, because a stop does not reveal which earlier writes succeeded. With `may_wait`,
    unplaced allocations are not a violation. With `may_revert`, the servers may roll the job back.
    """

    job_id: str
    kind: str
    at: list[At] = msgspec.field(default_factory=lambda: [NOWHERE])
    doubts: list[At] = []
    acknowledged: int = 0
    acknowledged_at: int = 0
    may_wait: bool = False
    may_revert: bool = False
    namespace: str = DEFAULT_NAMESPACE

    @property
    def possible(self) -> list[At]:
        """Return every state that the job could be in, barring a restore."""
        return [*self.at, *self.doubts]

    def acknowledge(self, at: list[At], *, index: int) -> None:
        """Record an acknowledged write, which rules out all older states."""
        self.at, self.doubts = at, []
        self.acknowledged += 1
        self.acknowledged_at = index

    def doubt(self, at: list[At]) -> None:
        """Record a write with no response, which may have taken effect or still may."""
        self.doubts = [*self.doubts, *(state for state in at if state not in self.doubts)]


class User:
    """Owns one job. `run` changes it until told to stop."""

    may_scale = True
    """Whether some of the jobs have scaling policies."""

    def __init__(self, cluster: SimCluster, number: int, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        kind = "batch" if number % 4 == 3 else "service"
        self.promise = Promise(job_id=f"job-{number}", kind=kind, at=[NOWHERE])
        self._generation = 0
        self._port = 9000 + number
        self._scaled = self.may_scale and number % 4 == 1

    async def run(self, stop: asyncio.Event) -> None:
        """Change the job at random intervals until `stop` is set."""
        while not stop.is_set():
            await asyncio.sleep(self._entropy.uniform(0.5, 6.0))
            if stop.is_set():
                return
            if self._generation and self._entropy.uniform(0, 1) < 0.15:
                await self._stop_job()
            else:
                await self._change_job()

    async def settle(self) -> None:
        """After healing, make one last change that must be acknowledged, so that the job's state is known."""
        for _ in range(20):
            await self._change_job()
            if not self.promise.doubts:
                return
            await asyncio.sleep(1.0)
        raise AssertionError(f"{self.promise.job_id}: no write was acknowledged after healing")

    async def _change_job(self) -> None:
        self._generation += 1
        job = self._job(self._generation)
        await self._write(
            jobs.REGISTER,
            JobWrite(job=job, options=self._options()),
            [(self._generation, False)],
        )

    async def _stop_job(self) -> None:
        request = JobDeregister(job_id=self.promise.job_id, options=self._options())
        generations = sorted({generation for generation, _ in self.promise.possible})
        stopped = [(generation, True) for generation in generations]
        await self._write(jobs.DEREGISTER, request, stopped)

    def _options(self) -> WriteOptions:
        return WriteOptions(namespace=self.promise.namespace, request_id=self._entropy.uuid())

    async def _write[Q: msgspec.Struct](
        self, method: Method[Q, Answer], request: Q, at: list[At]
    ) -> None:
        live = self._cluster.live()
        if not live:
            return
        server = self._entropy.choice(live).process
        assert server is not None
        # A server that crashes during the call never responds, so the write's outcome is unknown.
        before = self.promise.doubts
        self.promise.doubt(at)
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                response = await server.server.call(method, request)
        except TimeoutError, IndefiniteError:
            return
        except NomadError:
            self.promise.doubts = before
            return
        assert isinstance(response, Answer)
        self.promise.acknowledge(at, index=response.index)

    def _job(self, generation: int) -> dict[str, Any]:
        batch = self.promise.kind == "batch"
        style = generation // 2
        config: dict[str, Any] = {"run_for": 3} if batch else {"stop_for": 0.2 + style % 3}
        group: dict[str, Any] = {
            "Name": "group",
            "Count": int(self._entropy.uniform(1, 4.99)),
            "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
            "Tasks": [
                {
                    "Name": "task",
                    "Driver": "mock_driver",
                    "Config": config,
                    "Env": {"STYLE": str(style)},
                    "Resources": {"CPU": 250, "MemoryMB": 100},
                }
            ],
        }
        if self._scaled:
            strategy = {"fixed-value": [{"value": SCALED_TO}]}
            group["Scaling"] = {
                "Min": 1,
                "Max": 4,
                "Enabled": True,
                "Policy": {
                    "evaluation_interval": "2s",
                    "cooldown": "5s",
                    "check": [{"size": [{"strategy": [strategy]}]}],
                },
            }
        network = self._entropy.uniform(0, 1)
        if network < 0.3:
            group["Networks"] = [{"DynamicPorts": [{"Label": "http"}]}]
        elif network < 0.6:
            group["Networks"] = [{"ReservedPorts": [{"Label": "http", "Value": self._port}]}]
            # Only one allocation per node can use the port.
            group["Count"] = min(group["Count"], len(self._cluster.clients))
        job: dict[str, Any] = {
            "ID": self.promise.job_id,
            "Name": self.promise.job_id,
            "Type": self.promise.kind,
            "Datacenters": ["dc1"],
            "Meta": {"generation": str(generation)},
            "TaskGroups": [group],
        }
        if not batch:
            job["Update"] = {
                "MaxParallel": 2,
                "MinHealthyTime": 500_000_000,
                "HealthCheck": "task_states",
                "HealthyDeadline": 20_000_000_000,
                "ProgressDeadline": 60_000_000_000,
            }
            group["ReschedulePolicy"] = {
                "Delay": 5_000_000_000,
                "DelayFunction": "constant",
                "Unlimited": True,
            }
        return job
