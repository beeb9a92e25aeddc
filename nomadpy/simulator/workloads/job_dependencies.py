"""A workload of job dependencies and dispatch queues.

A user registers a random graph of batch jobs and services in any order, some of which fail, and dispatches jobs with a
concurrency limit. `GraphWatch` checks every entry: nothing is placed before its dependencies are met, and the limit is never
exceeded. After healing, everything that can run has run, and the rest reports why not.

The expected results are computed independently of the server code.
"""

import asyncio
from collections.abc import Iterable
from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import JobDispatch, JobWrite
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer, WriteOptions
from nomadpy.models.jobs.job import Job
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.cluster import SimCluster
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

CALL_TIMEOUT_S = 20.0
JOBS = 14
DISPATCHES = 16
QUEUE = "queue"
MOST = 2
"""The concurrency limit for each of two keys."""
_KEYS = ("red", "blue")
_UNLIMITED = {
    "Attempts": 0,
    "Delay": 5 * SECOND,
    "DelayFunction": "constant",
    "Unlimited": True,
}


class Planned(msgspec.Struct, frozen=True):
    """A job in the graph. `needs` lists (job number, condition, on_failure), and `fails` makes its tasks fail."""

    number: int
    service: bool
    fails: bool
    needs: tuple[tuple[int, str, str], ...]

    @property
    def job_id(self) -> str:
        return f"graph-{self.number:02}"


def plan_graph(entropy: SeededEntropy) -> list[Planned]:
    """Return a random acyclic graph, in which each job depends on up to three earlier ones."""
    graph: list[Planned] = []
    for number in range(JOBS):
        service = entropy.uniform(0, 1) < 0.2
        needs: dict[int, tuple[int, str, str]] = {}
        for _ in range(int(entropy.uniform(0, 3.99)) if graph else 0):
            other = entropy.choice(graph)
            condition = entropy.choice(("healthy", "running")) if other.service else "complete"
            on_failure = entropy.choice(("fail", "fail", "run", "wait"))
            needs[other.number] = (other.number, condition, on_failure)
        fails = not service and entropy.uniform(0, 1) < 0.2
        graph.append(Planned(number, service, fails, tuple(needs.values())))
    return graph


def outcomes(graph: list[Planned]) -> dict[str, str]:
    """Return each job's expected outcome: done (or running), failed (on its own), refused (by a dependency) or waits."""
    expected: dict[int, str] = {}
    for planned in graph:
        end = "failed" if planned.fails else "done"
        for other, _, on_failure in planned.needs:
            if expected[other] in ("failed", "refused") and on_failure == "fail":
                end = "refused"
                break
            if expected[other] == "waits" or (expected[other] != "done" and on_failure == "wait"):
                end = "waits"
        expected[planned.number] = end
    return {planned.job_id: expected[planned.number] for planned in graph}


class GraphUser:
    """Registers the graph and dispatches jobs, retrying each write until it is acknowledged."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self.graph = plan_graph(entropy)
        self._order = sorted(self.graph, key=lambda _: entropy.uniform(0, 1))
        self._tokens: dict[str, str] = {}
        self._last = ""

    async def run(self, stop: asyncio.Event) -> None:
        """Write at random intervals until `stop` is set."""
        waiting = list(self._order)
        while not stop.is_set():
            await asyncio.sleep(self._entropy.uniform(0.1, 2.5))
            if stop.is_set():
                return
            if waiting and self._entropy.uniform(0, 1) < 0.6:
                if await self._register(waiting[0]):
                    waiting.pop(0)
            elif len(self._tokens) < DISPATCHES and await self._register_queue():
                token = f"token-{len(self._tokens)}"
                self._tokens[token] = self._entropy.choice(_KEYS)
                await self._dispatch(token)

    async def settle(self) -> None:
        """After healing, retry the missing writes until all are acknowledged."""
        while len(self._tokens) < DISPATCHES:
            self._tokens[f"token-{len(self._tokens)}"] = self._entropy.choice(_KEYS)
        for planned in self._order:
            if self._snapshot().job(DEFAULT_NAMESPACE, planned.job_id) is None:
                await self._until(lambda planned=planned: self._register(planned), planned.job_id)
        await self._until(self._register_queue, QUEUE)
        for token in self._tokens:
            await self._until(lambda token=token: self._dispatch(token), token)

    async def _until(self, write: Any, what: str) -> None:
        for _ in range(40):
            if await write():
                return
            await asyncio.sleep(0.5)
        raise AssertionError(f"{what}: no write was acknowledged after healing: {self._last}")

    def _snapshot(self) -> Snapshot:
        leader = self._cluster.leader()
        assert leader is not None, "no leader"
        assert leader.process is not None
        return leader.process.store.snapshot()

    def unsettled(self) -> str:
        """Return what has not reached its expected outcome yet, or ""."""
        snapshot = self._snapshot()
        expected = outcomes(self.graph)
        for planned in self.graph:
            reason = _unsettled(snapshot, planned, expected[planned.job_id])
            if reason:
                return f"{planned.job_id} {reason}"
        children = snapshot.jobs_by_parent(DEFAULT_NAMESPACE, QUEUE)
        if len(children) != len(self._tokens):
            return f"{len(children)} jobs were made of {len(self._tokens)} dispatches"
        for child in children:
            if not _complete(snapshot, child):
                return f"{child.id} is {child.status} and has not run"
        remaining = snapshot.queued_children(DEFAULT_NAMESPACE, QUEUE)
        return f"{len(remaining)} ended dispatches keep their places" if remaining else ""

    async def _register(self, planned: Planned) -> bool:
        group: dict[str, Any] = {
            "Name": "group",
            "Count": 1 + planned.number % 3,
            "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
            # A task that a fault kills comes back, but one that fails on its own fails permanently.
            "ReschedulePolicy": {"Attempts": 0, "Unlimited": False}
            if planned.fails
            else _UNLIMITED,
            "Tasks": [
                _task({} if planned.service else {"run_for": 2, "exit_code": int(planned.fails)})
            ],
        }
        job: dict[str, Any] = {
            "ID": planned.job_id,
            "Type": "service" if planned.service else "batch",
            "DependsOn": [
                {"Job": f"graph-{other:02}", "Condition": condition, "OnFailure": on_failure}
                for other, condition, on_failure in planned.needs
            ],
            "TaskGroups": [group],
        }
        if planned.service:
            job["Update"] = {"MinHealthyTime": SECOND // 2, "HealthCheck": "task_states"}
        return await self._call(jobs.REGISTER, JobWrite(job=job, options=self._options()))

    async def _register_queue(self) -> bool:
        group = {"Name": "group", "ReschedulePolicy": _UNLIMITED, "Tasks": [_task({"run_for": 1})]}
        job = {
            "ID": QUEUE,
            "Type": "batch",
            "ParameterizedJob": {
                "MetaRequired": ["who"],
                "MaxRunning": MOST,
                "ConcurrencyKey": "who",
            },
            "TaskGroups": [group],
        }
        return await self._call(jobs.REGISTER, JobWrite(job=job, options=self._options()))

    async def _dispatch(self, token: str) -> bool:
        request = JobDispatch(
            job_id=QUEUE, meta={"who": self._tokens[token]}, idempotency_token=token
        )
        return await self._call(jobs.DISPATCH, request)

    def _options(self) -> WriteOptions:
        return WriteOptions(request_id=self._entropy.uuid())

    async def _call[Q: msgspec.Struct](self, method: Method[Q, Answer], request: Q) -> bool:
        try:
            await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)
        except (TimeoutError, NomadError) as error:
            self._last = str(error)
            return False
        return True


def _task(config: dict[str, Any]) -> dict[str, Any]:
    return {
        "Name": "task",
        "Driver": "mock_driver",
        "Config": config,
        "Resources": {"CPU": 20, "MemoryMB": 20},
    }


def _unsettled(snapshot: Snapshot, planned: Planned, expected: str) -> str:
    job = snapshot.job(DEFAULT_NAMESPACE, planned.job_id)
    if job is None:
        return "is not there"
    allocs = snapshot.allocs_by_job(DEFAULT_NAMESPACE, planned.job_id)
    if expected == "done" and planned.service:
        running = sum(a.client_status == "running" and a.desired_status == "run" for a in allocs)
        group_count = (job.task_groups or [])[0].count
        return (
            ""
            if running == group_count
            else f"has {running} running allocations, wants {group_count}"
        )
    if expected == "done":
        return "" if _complete(snapshot, job) else f"is {job.status} and not complete"
    if expected == "waits":
        return "" if job.status == "pending" and not allocs else f"is {job.status}, should wait"
    if job.status != "dead":
        return f"is {job.status}, should have failed"
    return f"was placed after {expected}" if expected == "refused" and allocs else ""


def _complete(snapshot: Snapshot, job: Job) -> bool:
    done = {a.name for a in _current_version_allocs(snapshot, job) if a.client_status == "complete"}
    return len(done) >= sum(group.count for group in job.task_groups or [])


def _current_version_allocs(snapshot: Snapshot, job: Job) -> Iterable[Allocation]:
    for alloc in snapshot.allocs_by_job(job.namespace, job.id):
        if alloc.job is not None and alloc.job.version == job.version:
            yield alloc


class GraphWatch:
    """Checks every applied entry."""

    def __init__(self, graph: list[Planned]) -> None:
        self._graph = {planned.job_id: planned for planned in graph}
        # Services that were seen running: a plan is decided a little before it is applied.
        self._seen_running: set[str] = set()

    def problem(self, snapshot: Snapshot, changes: ChangeSet) -> str:
        """Describe anything that this entry placed too early or too often, or return ""."""
        allocs = [change for change in changes.changes if change.table == "allocs"]
        for change in allocs:
            alloc: Allocation | None = change.after
            if alloc is not None and alloc.client_status == "running":
                self._seen_running.add(alloc.job_id)
        for change in allocs:
            alloc = change.after
            if change.before is None and alloc is not None and alloc.job_id in self._graph:
                early = self._early(snapshot, self._graph[alloc.job_id])
                if early:
                    return f"{alloc.job_id} was placed {early}"
        return _too_many(snapshot) if allocs else ""

    def _early(self, snapshot: Snapshot, planned: Planned) -> str:
        for number, condition, on_failure in planned.needs:
            name = f"graph-{number:02}"
            other = snapshot.job(DEFAULT_NAMESPACE, name)
            if other is None:
                return f"before {name} was there"
            statuses = {alloc.client_status for alloc in _current_version_allocs(snapshot, other)}
            is_finished = other.status == "dead" or "failed" in statuses
            if on_failure == "run" and is_finished and statuses <= CLIENT_TERMINAL:
                continue
            if condition != "complete":
                if name not in self._seen_running:
                    return f"before {name} ran"
            elif not _complete(snapshot, other):
                return f"before {name} was complete"
        return ""


def _too_many(snapshot: Snapshot) -> str:
    """Describe a key whose active dispatches exceed the limit, or return ""."""
    running: dict[str, int] = {}
    for child in snapshot.jobs_by_parent(DEFAULT_NAMESPACE, QUEUE):
        allocs = snapshot.allocs_by_job(DEFAULT_NAMESPACE, child.id)
        if any(alloc.client_status not in CLIENT_TERMINAL for alloc in allocs):
            key = (child.meta or {}).get("who", "")
            running[key] = running.get(key, 0) + 1
    for key, number in running.items():
        if number > MOST:
            return f"{number} dispatches of {key} run concurrently, but the limit is {MOST}"
    return ""
