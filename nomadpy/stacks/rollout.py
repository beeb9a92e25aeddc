"""Follow a stack's jobs as they come up in dependency order, and as they stop."""

from __future__ import annotations

import contextlib
import itertools
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterator
from functools import partial

import msgspec

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.placement import waits
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.jobs import deregister, read_health
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import View, view, views
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.allocations.allocation import AllocationListStub, TaskState
from nomadpy.models.allocations.task_failure import awaits_volume_choice
from nomadpy.models.jobs.health import DEGRADED, DEPLOYING, FAILED, FAILING, HEALTHY, JobHealth
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.data_changes import unsaved_data
from nomadpy.stacks.reporting.verdict import RECOVERY_S, HealthWatch, Verdict
from nomadpy.stacks.requests import Row
from nomadpy.stacks.selection import waits_of

STOP_TIMEOUT_S = 60
SETTLE_S = 3
"""How long a new task without a deployment is watched, so that one that crashes on startup is reported."""
_MAX_QUERIED = 5
_MAX_RESTARTS = 5
_VOLUME_CHOICE_S = 10
"""How long a task gets to notice that its volume's conflict has just been resolved."""
_REPORT_TIMEOUT_S = 30
"""How long the servers get to learn about an exit that the task's node already knows about."""


class Rollout(ABC):
    """Decides whether a stack came up. A front end supplies `monitor`. Methods raise CliError."""

    def __init__(self, client: Client) -> None:
        self.client = client

    @abstractmethod
    def monitor(self, evaluation: Evaluation, response: JobRegisterResponse, /) -> int | None:
        """Follow an evaluation and its deployment. Returns 0, 1 or NOT_PLACED, or None if it placed tasks without one."""

    def watch(self, kind: type[View], job: JobText, part: str) -> Iterator[list[View]]:
        """See `watch_job`. A front end can override this to limit the wait."""
        return watch_job(self.client, kind, job, part)

    def explain(self, job: JobText, health: JobHealth) -> None:
        """Report why a job fails the rollout. A front end can add the task's output."""
        self.client.report(_describe(job, health))

    def follow(self, registered: list[tuple[JobText, Row]]) -> int:
        """Return 0 if every job works. Stops at the first that does not come up, because later ones may wait for it."""
        conditions = (wait for job, _ in registered for wait in waits_of(view(Job, job.job)))
        awaited = {wait.job for wait in conditions if wait.condition == "complete"}
        with self.client.read_ahead(_first_reads(registered)):
            for job, document in registered:
                if not (response := view(JobRegisterResponse, document)).eval_id:
                    continue
                status = self.monitor(_deciding_evaluation(self, job, response), response)
                if status is None:
                    status = _started(self, job, response, to_end=job.id in awaited)
                    if status and (health := _health(self.client, job)):
                        self.explain(job, health)
                if status:
                    return status
        return _confirm(self, registered)


def stop_and_wait(client: Client, jobs: list[JobListStub]) -> None:
    """Stop listed jobs, and wait up to STOP_TIMEOUT_S for their tasks to exit."""
    for job in jobs:
        deregister(client, job.id, job.namespace)
    deadline_ns = SystemClock.now_ns() + STOP_TIMEOUT_S * 10**9
    for job in jobs:
        for rows in watch_job(client, AllocationListStub, job, "allocations"):
            if not any(alloc.client_status in ("pending", "running") for alloc in rows):
                break
            if SystemClock.now_ns() > deadline_ns:
                client.warn(one_line(f'The tasks of job "{job.id}" are still stopping.'))
                break


def watch_job(
    client: Client, kind: type[View], job: Job | JobText | JobListStub, part: str
) -> Iterator[list[View]]:
    """Yield a job's evaluations or allocations at least once a second."""
    reader, index = RetryingReader(client, client.warn), 0
    while True:
        path, query, _ = _watch_request(job, part, index)
        rows, index = reader.get_indexed(path, query, doing=f"listing {part}")
        yield views(kind, rows)


def _watch_request(job: Job | JobText | JobListStub, part: str, index: int = 0) -> Read:
    query = {"namespace": job.namespace, "index": index, "wait": "1s"}
    return Read(f"/v1/job/{escaped(job.id)}/{part}", query)


def _first_reads(registered: list[tuple[JobText, Row]]) -> Iterator[Read]:
    """Yield what following the jobs reads if there is nothing to wait for."""
    for job, document in registered:
        if eval_id := document.get("EvalID"):
            yield _watch_request(job, "evaluations")
            yield Read(f"/v1/evaluation/{eval_id}")
            yield Read(f"/v1/evaluation/{eval_id}/allocations")
            yield _watch_request(job, "allocations")


def _health_reads(job: JobText) -> Iterator[Read]:
    yield _watch_request(job, "allocations")
    yield Read(f"/v1/job/{escaped(job.id)}/health", {"namespace": job.namespace})


def check_earlier_failure(client: Client, job: JobText, response: Row) -> int:
    """Report a job that does not work, and return 1 if that is because its deployment failed.

    Submitting it again unchanged starts no deployment, so there is no rollout that could fail.
    """
    health = _health(client, job)
    if health is None or health.state not in (DEGRADED, FAILING, FAILED):
        return 0
    client.warn(_describe(job, health))
    path = f"/v1/job/{escaped(job.id)}/deployment"
    latest = view(Deployment, find(client, path, job.namespace) or {})
    is_current = latest.job_spec_modify_index == response["JobModifyIndex"]
    return int(is_current and latest.status == "failed")


def _confirm(rollout: Rollout, registered: list[tuple[JobText, Row]]) -> int:
    """Wait until all jobs are healthy together. A rollout says nothing about an unchanged job, or about later crashes."""
    watched = [
        (job, HealthWatch(response.eval_create_index))
        for job, document in registered
        # A periodic job has no evaluation, and its health is that of an earlier version's run.
        if (response := view(JobRegisterResponse, document)).eval_id
    ]
    client, clock, announced = rollout.client, SystemClock(), set[str]()
    began_s = clock.monotonic()
    ticks = rollout.watch(Evaluation, watched[0][0], "evaluations") if watched else ()
    for _ in itertools.chain([None], ticks):
        verdicts: dict[Verdict, list[tuple[JobText, JobHealth]]] = defaultdict(list)
        notes: list[str] = []
        with client.read_ahead(read for job, _ in watched for read in _health_reads(job)):
            for job, watch in watched:
                allocs = next(watch_job(client, AllocationListStub, job, "allocations"))
                notes += [f"{job.id}: {note}" for note in unsaved_data(allocs)]
                if health := _health(client, job):
                    verdict = watch.observe(health, allocs, clock.monotonic() - began_s)
                    verdicts[verdict].append((job, health))
        for failure in verdicts["fails"]:
            rollout.explain(*failure)
        if verdicts["fails"]:
            return 1
        if not verdicts["wait"]:
            for note in notes:
                client.warn(one_line(note))
            for problem in verdicts["warn"]:
                client.report(_describe(*problem), "job", problem[0].id)
            break
        for job, health in verdicts["wait"]:
            if job.id not in announced and health.state != DEPLOYING:
                announced.add(job.id)
                text = f"{_describe(job, health)}. Waiting up to {RECOVERY_S}s for it to recover."
                if health.state == HEALTHY:
                    text = f'Watching job "{job.id}" for longer, because its last version crashed.'
                client.report(one_line(text))
    return 0


def _health(client: Client, job: JobText) -> JobHealth | None:
    """Return None if the job has been purged, or the servers are too old to report health."""
    read = partial(read_health, client, job.id, job.namespace)
    return RetryingReader(client, client.warn).retry(read)


def _describe(job: JobText, health: JobHealth) -> str:
    verb = "has" if health.state == FAILED else "is"
    return one_line(f'Job "{job.id}" {verb} {health.state}: {health.reason}'.removesuffix(": "))


def _deciding_evaluation(
    rollout: Rollout, job: JobText, response: JobRegisterResponse
) -> Evaluation:
    """Return the first evaluation since the registration that did not just wait for dependencies."""
    lines: list[str] = []
    for rows in rollout.watch(Evaluation, job, "evaluations"):
        for evaluation in sorted(rows, key=lambda row: row.create_index):
            if (
                evaluation.create_index < response.eval_create_index
                and evaluation.id != response.eval_id
            ):
                continue
            if evaluation.status not in EVAL_TERMINAL or evaluation.status == "canceled":
                continue
            if not evaluation.waits_for:
                return evaluation
            if not lines:
                lines = waits(msgspec.to_builtins(evaluation.waits_for), "  ")
                text = each_line([f"{job.id} is waiting for:", *lines])
                rollout.client.report(text, "job", job.id)
    raise AssertionError


def _started(rollout: Rollout, job: JobText, response: JobRegisterResponse, *, to_end: bool) -> int:
    """Wait for a job without a new deployment to start or, with `to_end`, to finish."""
    unfinished = ("pending", "running") if to_end else ("pending",)
    client, settled_ns, restart_counts = rollout.client, 0, set[int]()
    began_ns = SystemClock.now_ns()
    for rows in rollout.watch(AllocationListStub, job, "allocations"):
        current = [
            alloc for alloc in rows if alloc.desired_status == "run" and not alloc.next_allocation
        ]
        newest = max((alloc.job_version for alloc in current), default=0)
        current = [alloc for alloc in current if alloc.job_version == newest]
        restarts = max((task.restarts for a in current for task in _tasks(a).values()), default=0)
        if restarts not in restart_counts:
            restart_counts.add(restarts)
            settled_ns = 0
        is_crash_looping = not to_end and len(restart_counts) > _MAX_RESTARTS
        if is_crash_looping or any(_has_failed(alloc) or _is_unhealthy(alloc) for alloc in current):
            hint = format_command(client.settings, "job status", [job.id], namespace=job.namespace)
            client.warn(
                one_line(f'Job "{job.id}" has failed or is unhealthy. For details, run: {hint}')
            )
            return 1
        is_held = any(awaits_volume_choice(task) for a in current for task in _tasks(a).values())
        if is_held and SystemClock.now_ns() > began_ns + _VOLUME_CHOICE_S * 10**9:
            return 1
        if any(alloc.client_status in unfinished for alloc in current):
            settled_ns = 0
            continue
        settled_ns = settled_ns or SystemClock.now_ns() + SETTLE_S * 10**9
        new = [a for a in current if a.client_status == "running" and _is_new(a, response)]
        if not new or SystemClock.now_ns() >= settled_ns + _REPORT_TIMEOUT_S * 10**9:
            break
        if SystemClock.now_ns() >= settled_ns and not any(
            _is_outdated(client, a) for a in new[:_MAX_QUERIED]
        ):
            break
    return 0


def _is_new(alloc: AllocationListStub, response: JobRegisterResponse) -> bool:
    """Whether this command started the allocation, or perhaps an interrupted one just before it."""
    is_recent = alloc.modify_time > SystemClock.now_ns() - _REPORT_TIMEOUT_S * 10**9
    is_healthy = alloc.deployment_status and alloc.deployment_status.healthy
    return alloc.create_index >= response.eval_create_index or (is_recent and not is_healthy)


def _is_outdated(client: Client, alloc: AllocationListStub) -> bool:
    """Whether a task that the servers list as running has exited. A busy node reports that seconds later."""
    try:
        with contextlib.closing(Client(client.settings, answer_s=_REPORT_TIMEOUT_S)) as impatient:
            path = f"/v1/client/allocation/{alloc.id}/stats"
            running = impatient.get(path, {"namespace": alloc.namespace})["Tasks"] or {}
    except CliError:
        return False
    states = _tasks(alloc).items()
    return any(state.state == "running" and name not in running for name, state in states)


def _tasks(alloc: AllocationListStub) -> dict[str, TaskState]:
    return alloc.task_states or {}


def _has_failed(alloc: AllocationListStub) -> bool:
    states = _tasks(alloc).values()
    return alloc.client_status == "failed" or any(state.failed for state in states)


def _is_unhealthy(alloc: AllocationListStub) -> bool:
    return alloc.deployment_status is not None and alloc.deployment_status.healthy is False
