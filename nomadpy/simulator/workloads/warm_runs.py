"""The workload of runs.py, for a job with warm workers on real agents.

Each host keeps a ledger of what its tasks really executed. A success must be the response to an execution in that ledger, a
timeout must have ended the work, and no task may work on more runs than its concurrency.
"""

import asyncio
from collections import Counter
from typing import Any

from nomadpy.models.calls import JobWrite
from nomadpy.models.calls.runs import RunSubmit
from nomadpy.models.jobs.run import FAILED, SUCCEEDED, TIMED_OUT, Run, RunRequest
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.invariants import ViolationError
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.real_agents.scripted_workers import KEEPS_RESULTS, Execution
from nomadpy.simulator.workloads.runs import RunWorkload
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import RUNS

JOB_ID = "warm"
CONCURRENCY = 2
_TIME_LIMIT_NS = 8 * SECOND
_FOREVER_S = 10_000.0
_ENOUGH_RETRIES = 20
"""Tasks crash at random, and each crash uses a retry."""


class WarmRunWorkload(RunWorkload):
    """Also updates the job while it has runs."""

    job_ids = (JOB_ID,)

    async def run(self, stop: asyncio.Event) -> None:
        """See RunWorkload."""
        await asyncio.gather(super().run(stop), self._update(stop))

    async def _update(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await asyncio.sleep(self._entropy.uniform(5.0, 20.0))
            job = self._job(JOB_ID)
            name = self._entropy.choice(("VERSION", KEEPS_RESULTS))
            job["TaskGroups"][0]["Tasks"][0]["Env"] = {name: self._entropy.uuid()}
            await self._call(jobs.REGISTER, JobWrite(job=job))

    def _request(self, key: str) -> RunSubmit:
        state = self._entropy.choice((*[SUCCEEDED] * 6, FAILED, TIMED_OUT))
        seconds = _FOREVER_S if state == TIMED_OUT else self._entropy.choice((0.01, 0.5, 4.0))
        request = RunRequest(
            meta={"key": key, "seconds": str(seconds), "ends": state},
            retries=1 if state == FAILED else _ENOUGH_RETRIES,
        )
        return RunSubmit(job_id=JOB_ID, request=request, idempotency_key=key)

    def _job(self, job_id: str) -> dict[str, Any]:
        task = {"Name": "task", "Driver": "mock_driver", "Resources": {"CPU": 20, "MemoryMB": 20}}
        workers = {"Max": 3, "Concurrency": CONCURRENCY, "IdleTimeout": 3 * SECOND}
        return {
            "ID": job_id,
            "Type": "batch",
            "ParameterizedJob": {"MetaRequired": ["key", "seconds", "ends"]},
            "RunPolicy": {"MaxRetries": _ENOUGH_RETRIES, "Workers": workers},
            "TaskGroups": [{"Name": "group", "MaxRunDuration": _TIME_LIMIT_NS, "Tasks": [task]}],
        }

    def _check_outcome(self, run: Run) -> None:
        expected = run.meta["ends"]
        if run.state != expected:
            raise ViolationError(
                f"run {run.id} should have {expected}, but is {run.state}: {run.reason}"
            )
        if run.state == SUCCEEDED:
            stdout = run.instances[0].tasks[0].stdout
            if not any(
                execution.run_id == run.id and execution.stdout == stdout
                for execution in self._executions()
            ):
                raise ViolationError(f"no worker produced the result of run {run.id}")

    def _problem(self, snapshot: Snapshot, change: Change) -> str:
        active = [execution for execution in self._executions() if execution.is_active]
        if change.table == RUNS.name and change.after and change.after.run.state == TIMED_OUT:
            run = change.after.run
            for execution in active:
                if execution.run_id == run.id and execution.process.config.alloc_id == run.alloc_id:
                    return f"run {run.id} has timed out, and its work goes on"
        for task_id, count in Counter(execution.process.config.id for execution in active).items():
            if count > CONCURRENCY:
                return f"{task_id} works on {count} runs concurrently"
        return super()._problem(snapshot, change)

    def _executions(self) -> list[Execution]:
        hosts = (client for client in self._cluster.clients if isinstance(client, RealClient))
        return [execution for host in hosts for execution in host.executions]
