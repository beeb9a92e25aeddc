"""Roll out and judge jobs from this machine, when no release on the servers covers them.

That is the case for servers whose upgrade is not finalized, and for stacks that span regions or exceed a log entry's size. All
jobs change at once, requests are not judged, and only a job's own deployment reverts it.
"""

import contextlib
import itertools
from collections import defaultdict
from collections.abc import Iterator
from functools import partial

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.allocations.allocation import AllocationListStub, TaskState
from nomadpy.models.allocations.task_failure import awaits_volume_choice
from nomadpy.models.jobs.health import DEPLOYING, HEALTHY, JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.stacks import history
from nomadpy.models.stacks.history import (
    digest,
)
from nomadpy.models.stacks.ports import describe_closed
from nomadpy.models.stacks.verdict import (
    MAX_RESTARTS,
    RECOVERY_S,
    REPORT_TIMEOUT_S,
    SETTLE_S,
    VOLUME_CHOICE_S,
    HealthWatch,
    Verdict,
)
from nomadpy.models.statuses import AUTO_REVERTED, NOT_PLACED
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import Applied, register_job
from nomadpy.stacks.data_changes import unsaved_data
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.releases.monitoring import (
    RolloutMonitor,
    deciding_evaluation,
    describe_job,
    health_reads,
    job_health,
    watch_job,
    watch_request,
)
from nomadpy.stacks.reporting.declared_ports import closed_ports, open_ports
from nomadpy.stacks.requests import Row, job_versions
from nomadpy.stacks.selection import waits_of

_MAX_QUERIED = 5


def announce(client: Client, reason: str) -> None:
    """Tell the user that this command judges the rollout. reason: why the servers cannot."""
    client.report(
        one_line(
            f"The servers cannot carry out this release: {reason}. This command updates all services concurrently and "
            "checks their health, but not their requests."
        )
    )


class DirectRelease:
    """Does for `Deployer` what the leader otherwise would. Methods raise CliError."""

    def __init__(self, client: Client, plan: StackPlan) -> None:
        self._client = client
        self._plan = plan
        self._state = plan.state
        self._open_ports: dict[str, set[str]] = {}
        self._registered: list[Row] = []
        self.is_overtaken = False

    def register(self) -> list[tuple[JobText, Row]]:
        """Register the jobs one by one."""
        for group in self._plan.ordered_updates:
            self._client.warn(
                f"Warning: {', '.join(group)} update at the same time, because the servers cannot take this release. "
                "Finalize their upgrade, or deploy one service at a time."
            )
        self._open_ports = {
            change.job: open_ports(self._client, self._state.namespace, change.job)
            for change in self._plan.changes
            if change.action == "update"
        }
        jobs = self._plan.checked.stack.jobs
        return [(job, register_job(self._client, job, self._client.listener)) for job in jobs]

    def stored_jobs(self, applied: Applied) -> list[Row]:
        """Return the versions that `register` created."""
        jobs = dict(self._state.jobs)
        for job, response in applied.registered:
            if jobs.get(job.id, {}).get("JobModifyIndex") == response["JobModifyIndex"]:
                continue
            # The job may already have been reverted.
            for version in reversed(job_versions(self._client, job.namespace, job.id)):
                if version["JobModifyIndex"] <= response["JobModifyIndex"]:
                    jobs[job.id] = version
        self._registered = [jobs[job.id] for job, _ in applied.registered if job.id in jobs]
        return self._registered

    def judge(self, status: int, *, is_detached: bool) -> tuple[int, str]:
        """Return the exit code, and the status for the history."""
        if not (status or is_detached) and self._has_closed_a_port():
            status = 1
        replaced = [] if is_detached else self._replaced_jobs()
        if status:
            replaced = [job for job in replaced if not self._was_reverted(job)]
        if replaced:
            names = ", ".join(job.id for job in replaced)
            self._client.warn(f"Another command changed {names} during this deployment.")
            status = 1
            self.is_overtaken = True
        # The scheduler keeps trying, and services show by becoming stable that it has succeeded.
        is_waiting = status == NOT_PLACED and all(
            (view(Job, job.job).type or "service") == "service"
            for job in self._plan.checked.stack.jobs
        )
        if is_detached or is_waiting:
            return status, history.SUBMITTED
        return status, history.FAILED if status else history.DEPLOYED

    def _has_closed_a_port(self) -> bool:
        for job, before in self._open_ports.items():
            closed = closed_ports(self._client, self._state.namespace, job) if before else []
            if ports := [port for port in closed if port in before]:
                self._client.warn(f"{describe_closed(job, ports)}.")
                return True
        return False

    def _replaced_jobs(self) -> list[Job]:
        """Return the jobs whose specification is no longer the one that this command registered."""
        reader = RetryingReader(self._client, self._client.warn)
        replaced = []
        listed = reader.retry(self._listed_indexes) if len(self._registered) > 1 else {}
        for document in self._registered:
            job = view(Job, document)
            if listed.get(job.id) == job.job_modify_index:
                continue
            read = partial(job_versions, self._client, job.namespace, job.id)
            versions = reader.retry(read)
            # An upgrade can add fields to stored jobs, so compare versions from the same response.
            submitted = next((row for row in versions if row["Version"] == job.version), document)
            if versions and digest(versions[0]) != digest(submitted):
                replaced.append(job)
        return replaced

    def _listed_indexes(self) -> dict[str, int]:
        stubs = stack_jobs(self._client, self._state.name, self._state.namespace)
        return {stub.id: stub.job_modify_index for stub in stubs}

    def _was_reverted(self, job: Job) -> bool:
        path = f"/v1/job/{escaped(job.id)}/deployments"
        return any(
            row.job_version >= job.version and AUTO_REVERTED in row.status_description
            for row in views(Deployment, find(self._client, path, job.namespace))
        )


def follow_jobs(rollout: RolloutMonitor, registered: list[tuple[JobText, Row]]) -> int:
    """Return 0 if every job works. Stops at the first that does not come up, because later ones may wait for it."""
    conditions = (wait for job, _ in registered for wait in waits_of(view(Job, job.job)))
    awaited = {wait.job for wait in conditions if wait.condition == "complete"}
    with rollout.client.read_ahead(_first_reads(registered)):
        for job, document in registered:
            if not (response := view(JobRegisterResponse, document)).eval_id:
                continue
            status = rollout.monitor(_await_evaluation(rollout, job, response), response)
            if status is None:
                status = _started(rollout, job, response, to_end=job.id in awaited)
                if status and (health := job_health(rollout.client, job)):
                    rollout.explain(job, health)
            if status:
                return status
    return _confirm(rollout, registered)


def _await_evaluation(
    rollout: RolloutMonitor, job: JobText, response: JobRegisterResponse
) -> Evaluation:
    is_reported = False
    for rows in rollout.watch(Evaluation, job, "evaluations"):
        evaluation, waiting = deciding_evaluation(job, rows, response)
        if waiting and not is_reported:
            is_reported = True
            rollout.client.report(waiting, "job", job.id)
        if evaluation:
            return evaluation
    raise AssertionError


def _first_reads(registered: list[tuple[JobText, Row]]) -> Iterator[Read]:
    """Yield what following the jobs reads if there is nothing to wait for."""
    for job, document in registered:
        if eval_id := document.get("EvalID"):
            yield watch_request(job, "evaluations")
            yield Read(f"/v1/evaluation/{eval_id}")
            yield Read(f"/v1/evaluation/{eval_id}/allocations")
            yield watch_request(job, "allocations")


def _confirm(rollout: RolloutMonitor, registered: list[tuple[JobText, Row]]) -> int:
    """Wait until all jobs are healthy together. A rollout says nothing about an unchanged job, or about later crashes."""
    watched = [
        (job, HealthWatch(response.eval_create_index))
        for job, document in registered
        # A periodic job has no evaluation, and its health is that of an earlier version's run.
        if (response := view(JobRegisterResponse, document)).eval_id
    ]
    client = rollout.client
    clock = SystemClock()
    announced: set[str] = set()
    began_s = clock.monotonic()
    ticks = rollout.watch(Evaluation, watched[0][0], "evaluations") if watched else ()
    for _ in itertools.chain([None], ticks):
        verdicts: dict[Verdict, list[tuple[JobText, JobHealth]]] = defaultdict(list)
        notes: list[str] = []
        with client.read_ahead(read for job, _ in watched for read in health_reads(job)):
            for job, watch in watched:
                allocs = next(watch_job(client, AllocationListStub, job, "allocations"))
                notes += [f"{job.id}: {note}" for note in unsaved_data(allocs)]
                if health := job_health(client, job):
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
                client.report(describe_job(*problem), "job", problem[0].id)
            break
        for job, health in verdicts["wait"]:
            if job.id not in announced and health.state != DEPLOYING:
                announced.add(job.id)
                text = (
                    f"{describe_job(job, health)}. Waiting up to {RECOVERY_S}s for it to recover."
                )
                if health.state == HEALTHY:
                    text = f'Watching job "{job.id}" for longer, because its last version crashed.'
                client.report(one_line(text))
    return 0


def _started(
    rollout: RolloutMonitor, job: JobText, response: JobRegisterResponse, *, to_end: bool
) -> int:
    """Wait for a job without a new deployment to start or, with `to_end`, to finish."""
    unfinished = ("pending", "running") if to_end else ("pending",)
    client = rollout.client
    settled_ns = 0
    restart_counts: set[int] = set()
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
        is_crash_looping = not to_end and len(restart_counts) > MAX_RESTARTS
        if is_crash_looping or any(_has_failed(alloc) or _is_unhealthy(alloc) for alloc in current):
            hint = format_command(client.settings, "job status", [job.id], namespace=job.namespace)
            client.warn(
                one_line(f'Job "{job.id}" has failed or is unhealthy. For details, run: {hint}')
            )
            return 1
        is_held = any(awaits_volume_choice(task) for a in current for task in _tasks(a).values())
        if is_held and SystemClock.now_ns() > began_ns + VOLUME_CHOICE_S * 10**9:
            return 1
        if any(alloc.client_status in unfinished for alloc in current):
            settled_ns = 0
            continue
        settled_ns = settled_ns or SystemClock.now_ns() + SETTLE_S * 10**9
        new = [a for a in current if a.client_status == "running" and _is_new(a, response)]
        if not new or SystemClock.now_ns() >= settled_ns + REPORT_TIMEOUT_S * 10**9:
            break
        has_settled = SystemClock.now_ns() >= settled_ns
        if has_settled and not any(_is_outdated(client, alloc) for alloc in new[:_MAX_QUERIED]):
            break
    return 0


def _is_new(alloc: AllocationListStub, response: JobRegisterResponse) -> bool:
    """Whether this command started the allocation, or perhaps an interrupted one just before it."""
    is_recent = alloc.modify_time > SystemClock.now_ns() - REPORT_TIMEOUT_S * 10**9
    is_healthy = alloc.deployment_status and alloc.deployment_status.healthy
    return alloc.create_index >= response.eval_create_index or (is_recent and not is_healthy)


def _is_outdated(client: Client, alloc: AllocationListStub) -> bool:
    """Whether a task that the servers list as running has exited. A busy node reports that seconds later."""
    try:
        with contextlib.closing(Client(client.settings, answer_s=REPORT_TIMEOUT_S)) as impatient:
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
