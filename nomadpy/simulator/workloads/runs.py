"""A workload that checks that every run has exactly one result.

A caller submits more runs than fit, repeats requests with their idempotency keys, and cancels and retries some. Every
applied entry is checked: a result never changes, a key never has two runs, and nothing starts after its run has finished.
After healing, every run has the outcome that its job was written to have.
"""

import asyncio
from collections.abc import Collection
from typing import Any

import msgspec

from nomadpy.models.calls import JobWrite, Write
from nomadpy.models.calls.runs import RunRetry, RunSubmit
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer
from nomadpy.models.jobs.run import CANCELED, FAILED, SUCCEEDED, Run, RunRequest
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs, runs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.invariants import ViolationError
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import ALLOCS, RUNS

CALL_TIMEOUT_S = 20.0
REQUESTS = 30
_OUTCOMES = {"runs-good": SUCCEEDED, "runs-bad": FAILED}


class RunWorkload:
    """The caller and its checks."""

    job_ids: Collection[str] = _OUTCOMES.keys()

    def __init__(self, cluster: SimCluster, seed: int, violations: list[str]) -> None:
        self._cluster = cluster
        self._entropy = SeededEntropy(f"{seed}-runs")
        self._violations = violations
        self._requests = [self._request(str(key)) for key in range(REQUESTS)]
        self._acknowledged: list[Run] = []
        self._canceled: set[str] = set()

    def attach(self, server: SimServer) -> None:
        """Check the entries that a server applies."""
        assert server.process is not None
        store = server.process.store

        def check(changes: ChangeSet) -> None:
            problems = (self._problem(store.snapshot(), change) for change in changes.changes)
            self._violations.extend(filter(None, problems))

        store.subscribe(check, (RUNS.name, ALLOCS.name))

    async def run(self, stop: asyncio.Event) -> None:
        """Send requests until `stop` is set."""
        entropy = self._entropy
        while not stop.is_set():
            await asyncio.sleep(entropy.uniform(0.05, 0.6))
            action = entropy.choice(("submit", "submit", "submit", "cancel", "retry"))
            if action == "submit" or not self._acknowledged:
                await self._submit(entropy.choice(self._requests))
            elif action == "cancel":
                run_id = self._acknowledged[-1].id
                self._canceled.add(run_id)
                await self._call(runs.CANCEL, Write(id=run_id))
            else:
                await self._call(runs.RETRY, RunRetry(id=entropy.choice(self._acknowledged).id))

    async def settle(self) -> None:
        """After healing, send every request again until it is acknowledged."""
        for request in self._requests:
            for _ in range(40):
                if await self._submit(request):
                    break
                await asyncio.sleep(0.5)
            else:
                raise ViolationError(f"run {request.idempotency_key} was rejected after healing")

    def unsettled(self, restored_at: int) -> str:
        """Return a run that has not finished, or "". restored_at: the last restore, which can lose earlier runs."""
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            return "no leader"
        rows = leader.process.store.snapshot().rows(RUNS)
        for run in self._acknowledged:
            if run.create_index > restored_at and rows.get(run.id) is None:
                raise ViolationError(f"the acknowledged run {run.id} was lost")
        for run in (row.run for row in values(rows) if row.run.job_id in self.job_ids):
            if not run.finished:
                return f"run {run.id} is {run.state}: {run.reason}"
            # After a restore, clients report the allocations that were stopped in the meantime as complete.
            is_canceled = run.state == CANCELED and run.id in self._canceled
            if run.create_index > restored_at and not is_canceled:
                self._check_outcome(run)
        return ""

    async def _submit(self, request: RunSubmit) -> bool:
        answer = await self._call(runs.SUBMIT, request)
        if answer is None:
            await self._call(jobs.REGISTER, JobWrite(job=self._job(request.job_id)))
            return False
        self._acknowledged.append(msgspec.json.decode(answer.body, type=Run))
        return True

    async def _call[Q: msgspec.Struct](
        self, method: Method[Q, Answer], request: Q
    ) -> Answer | None:
        try:
            return await self._cluster.request(
                self._entropy, method, request, within_s=CALL_TIMEOUT_S
            )
        except TimeoutError, NomadError:
            return None

    def _request(self, key: str) -> RunSubmit:
        entropy = self._entropy
        return RunSubmit(
            job_id=entropy.choice(list(_OUTCOMES)),
            request=RunRequest(
                meta={"key": key},
                count=entropy.choice((1, 3)),
                priority=entropy.choice((20, 50)),
                retries=entropy.choice((0, 1)),
            ),
            idempotency_key=key,
        )

    def _job(self, job_id: str) -> dict[str, Any]:
        task = {
            "Name": "task",
            "Driver": "mock_driver",
            "Config": {"run_for": 2, "exit_code": int(_OUTCOMES[job_id] == FAILED)},
            "Resources": {"CPU": 1200, "MemoryMB": 20},
        }
        return {
            "ID": job_id,
            "Type": "batch",
            "ParameterizedJob": {"MetaRequired": ["key"]},
            "RunPolicy": {"MaxCount": 3, "MaxRetries": 1},
            "TaskGroups": [{"Name": "group", "Tasks": [task]}],
        }

    def _check_outcome(self, run: Run) -> None:
        expected = _OUTCOMES[run.job_id]
        states = [instance.state for instance in run.instances]
        if run.state != expected or states != [expected] * run.counts["group"]:
            raise ViolationError(
                f"{run.run_job_id} should have {expected}, but is {run.state} with {states}: {run.reason}"
            )

    def _problem(self, snapshot: Snapshot, change: Change) -> str:
        if change.table == RUNS.name and change.before is not None:
            return f"the result of run {change.key} changed" if change.before.run.finished else ""
        if change.before is not None:
            return ""
        if change.table == RUNS.name and change.after.run.job_id in self.job_ids:
            run = change.after.run
            for other in (
                row.run for row in values(snapshot.rows(RUNS)) if row is not change.after
            ):
                is_same_attempt = other.meta == run.meta and other.attempt == run.attempt
                if is_same_attempt or (run.run_job_id and other.run_job_id == run.run_job_id):
                    return f"one request has two runs: {other.id} and {run.id}"
        if change.table == ALLOCS.name:
            row = snapshot.newest_run(DEFAULT_NAMESPACE, change.after.job_id)
            if row is not None and row.run.finished:
                return f"{change.after.job_id} was placed after its run had {row.run.state}"
        return ""
