"""The definition of a job's health. Pure: every API route, event, metric and webhook reports this result."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.jobspec.children import is_parent, launch_of
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.run_results import STOPPED_EARLY
from nomadpy.jobspec.schedules.periodic import is_launched, launch_after
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.outcome import Cause, end_of
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.job_owner import pool_job_id
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs import run as run_states
from nomadpy.models.jobs.health import SCALED_TO_ZERO, HealthRecord, JobHealth, LastRun
from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.jobs.run import Run, Workers
from nomadpy.models.jobs.stack_meta import OTHER_COMMAND_KEY
from nomadpy.models.jobs.workers import runs_workers, workers_of
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.extensions import HealthCheck
from nomadpy.server.workloads.deployments.waits import stranded_volume, waits_for
from nomadpy.server.workloads.health import lost_disks
from nomadpy.server.workloads.health.allocations import Inspector
from nomadpy.server.workloads.health.failing_dependencies import (
    NodeFailure,
    failed_driver,
    impairment,
)
from nomadpy.server.workloads.health.failing_requests import with_failing_requests
from nomadpy.server.workloads.health.groups import GroupHealth, Placement, assess_group
from nomadpy.server.workloads.health.outdated_volumes import outdated_volume
from nomadpy.server.workloads.health.workers import health_of_workers
from nomadpy.state import schema
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import ordered, select

MAX_REASON = 400
"""Characters. Reasons are stored for every job, and a driver's error can be arbitrarily long."""
RUNS_INSPECTED = 20
"""The number of unfinished child jobs, oldest first, that are checked for problems."""

_OVERDUE_NS = 300 * SECOND
"""How long an unfinished run can hold up the next launch before its schedule is degraded."""
_WORST_FIRST = (states.FAILING, states.BLOCKED, states.DEGRADED, states.DEPLOYING, states.HEALTHY)


class Assessment(NamedTuple):
    """A job's health, and when it could change without any change to the state (Unix nanoseconds, or 0 for never)."""

    health: JobHealth
    recheck_ns: int = 0


def assess(
    snapshot: Snapshot, job: Job, now_ns: int, checks: Sequence[HealthCheck] = ()
) -> Assessment:
    """Return a job's health. The cost is proportional to `size_of` the job.

    The stored record supplies what garbage collection has deleted, and the time at which the current state began.
    checks: what the features add to the definition.
    """
    record = record_of(snapshot, job)
    previous = None if record is None else record.health
    if is_parent(job) and (block := workers_of(job)):
        health, recheck_ns = _assess_workers(snapshot, job, block, now_ns, checks)
    elif is_parent(job):
        health, recheck_ns = _assess_parent(snapshot, job, previous, now_ns, checks)
    elif record is not None and _is_final(job, record):
        return Assessment(record.health)
    elif not job.stop and (result := _result_of(snapshot, job)):
        health, recheck_ns = Assessment(_health_after(result, job))
    else:
        health, recheck_ns = _assess_job(snapshot, job, now_ns, checks)
    since = min(health.since or job.submit_time, now_ns)
    if previous is not None and previous.state == health.state:
        since = previous.since
    elif previous is not None and health.state not in states.FINISHED:
        since = now_ns
    reason = health.reason
    if len(reason) > MAX_REASON:
        reason = reason[: MAX_REASON - 3] + "..."
    return Assessment(msgspec.structs.replace(health, since=since, reason=reason), recheck_ns)


def record_of(snapshot: Snapshot, job: Job) -> HealthRecord | None:
    """Return the job's stored health, unless it belongs to a purged job with the same ID."""
    record = snapshot.rows(schema.JOB_HEALTH).get((job.namespace, job.id))
    return record if record is not None and record.job_create_index == job.create_index else None


def size_of(snapshot: Snapshot, job: Job) -> int:
    """Return how many allocations `assess` reads. For a job with children, this is an estimate."""
    key = (job.namespace, job.id)
    allocs, jobs = snapshot.rows(schema.ALLOCS), snapshot.rows(schema.JOBS)
    if not is_parent(job):
        return allocs.count("job", key)
    per_run = sum(group.count for group in job.task_groups or ())
    if job.type == "sysbatch":
        per_run *= snapshot.node_count()
    runs = min(jobs.count("live_parent", key), RUNS_INSPECTED) + 1
    return runs * per_run


def _is_final(job: Job, record: HealthRecord) -> bool:
    """Whether the job's result is recorded. It must not change when the allocations are garbage collected."""
    if job.status != "dead" or job.stop or record.job_modify_index != job.job_modify_index:
        return False
    if record.health.state == states.STOPPED:
        # A job that is scaled to zero is dead before its last tasks exit.
        return False
    # Running the job again changes its status, and with it its modify index.
    return record.health.state in states.FINISHED and record.modify_index > job.modify_index


def _result_of(snapshot: Snapshot, job: Job) -> Run | None:
    """Return a finished batch job's result, unless it has expired or the log format has none."""
    row = snapshot.run_of(job) if job.status == "dead" else None
    return row.run if row is not None and row.run.finished else None


def _health_after(run: Run, job: Job) -> JobHealth:
    health = JobHealth(
        reason=run.reason, since=run.finish_time, alloc_id=run.alloc_id, task=run.task
    )
    if run.state == run_states.SUCCEEDED:
        return msgspec.structs.replace(health, state=states.SUCCEEDED)
    if run.state == run_states.CANCELED:
        return msgspec.structs.replace(health, state=states.STOPPED)
    if _is_scaled_to_zero(job):
        return msgspec.structs.replace(health, state=states.STOPPED, reason=SCALED_TO_ZERO)
    unfinished = sum(map(len, run.failed_indexes.values()))
    return msgspec.structs.replace(health, state=states.FAILED, desired=unfinished)


def _is_scaled_to_zero(job: Job) -> bool:
    return not any(group.count for group in job.task_groups or ())


# -- jobs with allocations --------------------------------------------------------------------------


def _assess_job(
    snapshot: Snapshot, job: Job, now_ns: int, checks: Sequence[HealthCheck]
) -> Assessment:
    allocs = [
        alloc
        for alloc in snapshot.allocs_by_job(job.namespace, job.id)
        if alloc.job is None or alloc.job.create_index == job.create_index
    ]
    if job.stop or _is_scaled_to_zero(job):
        running = sum(alloc.client_status == "running" for alloc in allocs)
        reason = "" if job.stop else SCALED_TO_ZERO
        return Assessment(JobHealth(state=states.STOPPED, running=running, reason=reason))
    allocs.sort(key=lambda alloc: alloc.create_index)
    open_evals = select(snapshot.rows(schema.EVALS), "live_job", (job.namespace, job.id))
    inspector = Inspector(snapshot, job, now_ns)
    groups = _groups(snapshot, job, allocs, open_evals, inspector)
    state, cause = _verdict(snapshot, job, groups, allocs, open_evals)
    state, cause = inspector.with_tagged_services(state, cause)
    if state == states.HEALTHY and (conflict := outdated_volume(snapshot, job, allocs)):
        state, cause = states.DEGRADED, conflict
    if state == states.HEALTHY and (problem := _other_problem(snapshot, job, checks)):
        state, cause = states.DEGRADED, Cause(problem)
    if state == states.HEALTHY and (loss := lost_disks.lost_disk(allocs, now_ns)):
        state, cause = states.DEGRADED, loss
        expiry_ns = loss.time_ns + lost_disks.REPORT_NS
        inspector.recheck_ns = min(inspector.recheck_ns or expiry_ns, expiry_ns)
    changed_ns = max((alloc.modify_time for alloc in allocs), default=0)
    health = JobHealth(
        state=state,
        running=sum(group.running for group in groups),
        desired=sum(group.desired for group in groups),
        reason=cause.text,
        since=max(job.submit_time, cause.time_ns or changed_ns),
        alloc_id=cause.alloc_id,
        task=cause.task,
    )
    if inspector.node_failures:
        health = _with_failing_dependencies(health, inspector.node_failures, job, allocs)
    if health.state == states.HEALTHY:
        health, expiry_ns = with_failing_requests(snapshot, job, health, now_ns)
        if expiry_ns:
            inspector.recheck_ns = min(inspector.recheck_ns or expiry_ns, expiry_ns)
    return Assessment(health, inspector.recheck_ns)


def _with_failing_dependencies(
    health: JobHealth, failures: list[NodeFailure], job: Job, allocs: list[Allocation]
) -> JobHealth:
    """Degrade a healthy job that a failure impairs. For an unhealthy one, name the failure before its symptom."""
    cause = impairment(failures, job, allocs)
    if cause and health.state == states.HEALTHY:
        return msgspec.structs.replace(
            health, state=states.DEGRADED, reason=cause, reason_code=states.FAILING_DEPENDENCY
        )
    cause = failed_driver(failures, allocs) or cause
    if cause and cause not in health.reason and health.state in states.UNHEALTHY - states.FINISHED:
        return msgspec.structs.replace(health, reason=f"{cause}; {health.reason}")
    return health


def _other_problem(snapshot: Snapshot, job: Job, checks: Sequence[HealthCheck]) -> str:
    for check in checks:
        if problem := check(snapshot, job):
            return problem
    return _certificate_problem(snapshot, job)


def _certificate_problem(snapshot: Snapshot, job: Job) -> str:
    failing = select(snapshot.rows(WEB_CERTIFICATES), "failing", job.namespace)
    for row in failing:
        # Once a certificate has been served, clients may depend on HTTPS.
        if job.id in row.jobs and (row.chain_pem or not _is_plain_http(job, row.name)):
            return f"certificate for {row.name}: {row.error}"
    return ""


def _is_plain_http(job: Job, host: str) -> bool:
    """Return whether the job serves a host name without redirecting to HTTPS or choosing a certificate."""
    blocks = [
        service.ingress
        for service in proxied_services_of(job)
        if service.ingress and host in service.ingress.hosts
    ]
    return bool(blocks) and all(
        block.redirect is False and not block.certificate for block in blocks
    )


def _groups(
    snapshot: Snapshot,
    job: Job,
    allocs: list[Allocation],
    open_evals: list[Evaluation],
    inspector: Inspector,
) -> list[GroupHealth]:
    by_group: dict[str, list[Allocation]] = {}
    for alloc in allocs:
        by_group.setdefault(alloc.task_group, []).append(alloc)
    blocked = [evaluation for evaluation in open_evals if evaluation.status == "blocked"]
    if blocked and _awaits_scheduler(job, open_evals):
        # They are about an earlier version.
        blocked = []
    blocked.sort(key=lambda evaluation: (-evaluation.modify_index, evaluation.id))
    summary = snapshot.job_summary(job.namespace, job.id)
    counts = (summary.summary if summary is not None else None) or {}
    return [
        assess_group(
            job,
            group,
            by_group.get(group.name, ()),
            Placement(
                blocked,
                counts[group.name].queued if group.name in counts else 0,
                stranded_volume(snapshot, job, blocked[0], group.name) if blocked else "",
            ),
            inspector,
        )
        for group in job.task_groups or ()
    ]


def _verdict(
    snapshot: Snapshot,
    job: Job,
    groups: list[GroupHealth],
    allocs: list[Allocation],
    open_evals: list[Evaluation],
) -> tuple[str, Cause]:
    """Combine the groups' states with the job's deployment. The worst group decides."""
    worst = min(groups, key=lambda group: (_WORST_FIRST.index(group.state), group.cause is None))
    cause = worst.cause
    if cause is not None and len(groups) > 1:
        cause = cause._replace(text=f'group "{worst.name}": {cause.text}')
    if job.status == "dead":
        return _result(snapshot, job, worst.state, cause, allocs)
    deployment = _deployment(snapshot, job)
    if (
        deployment is not None
        and deployment.status == "failed"
        and not all(group.current for group in groups)
    ):
        state = worst.state if worst.state in states.UNHEALTHY else states.DEGRADED
        return state, _failed_deployment(deployment, cause, allocs)
    if worst.state in states.UNHEALTHY and cause is not None:
        return worst.state, cause
    if deployment is not None and deployment.status in DEPLOYMENT_ACTIVE:
        return states.DEPLOYING, cause or _progress(snapshot, deployment)
    if _awaits_scheduler(job, open_evals) and not (
        allocs and all(group.current for group in groups)
    ):
        return states.DEPLOYING, Cause("waiting for the scheduler", job.submit_time)
    if job.type in BATCH_TYPES and allocs and not any(group.desired for group in groups):
        # An evaluation that finds nothing left to do makes a finished job pending for a moment.
        return states.SUCCEEDED, Cause("")
    if worst.state == states.DEPLOYING and cause is None:
        if failure := _scheduling_failure(snapshot, job):
            return states.DEGRADED if any(
                group.running for group in groups
            ) else states.FAILING, failure
        return states.DEPLOYING, Cause("allocations are starting")
    return worst.state, cause or Cause("")


def _result(
    snapshot: Snapshot, job: Job, worst: str, cause: Cause | None, allocs: list[Allocation]
) -> tuple[str, Cause]:
    """Return how a job ended that has nothing left to run or to retry."""
    if failure := _scheduling_failure(snapshot, job):
        return states.FAILED, failure
    if worst == states.HEALTHY and job.type in BATCH_TYPES and allocs:
        return states.SUCCEEDED, Cause("")
    if cause is None and allocs:
        cause = end_of(allocs[-1])
    return states.FAILED, cause or Cause("no allocations are left")


def _awaits_scheduler(job: Job, open_evals: list[Evaluation]) -> bool:
    """Whether the evaluation for the job's latest version is still pending."""
    return any(
        evaluation.status == "pending"
        and evaluation.wait_until == ZERO_TIME
        and evaluation.create_index == job.job_modify_index
        for evaluation in open_evals
    )


def _scheduling_failure(snapshot: Snapshot, job: Job) -> Cause | None:
    """Return why the scheduler gave up on the job, for example because a dependency failed."""
    evaluations = snapshot.evals_by_job(job.namespace, job.id)
    last = max(
        (evaluation for evaluation in evaluations if evaluation.status != "canceled"),
        key=lambda evaluation: (evaluation.modify_index, evaluation.id),
        default=None,
    )
    if last is None or last.status != "failed" or last.modify_index < job.job_modify_index:
        return None
    return Cause(last.status_description or "the evaluation failed", last.modify_time)


def _deployment(snapshot: Snapshot, job: Job) -> Deployment | None:
    deployment = snapshot.latest_deployment(job.namespace, job.id)
    if deployment is None or deployment.job_create_index != job.create_index:
        return None
    return deployment if deployment.job_version == job.version else None


def _progress(snapshot: Snapshot, deployment: Deployment) -> Cause:
    waits = waits_for(snapshot, deployment)
    name, text = next(
        (pair for pair in waits.items() if "; " in pair[1]), ("", deployment.status_description)
    )
    prefix = f'group "{name}": ' if name and len(waits) > 1 else ""
    return Cause(prefix + text, deployment.create_time)


def _failed_deployment(
    deployment: Deployment, cause: Cause | None, allocs: list[Allocation]
) -> Cause:
    if cause is None:
        failed = [
            alloc
            for alloc in allocs
            if alloc.deployment_id == deployment.id and alloc.client_status == "failed"
        ]
        cause = end_of(failed[-1]) if failed else Cause(deployment.status_description)
    text = f"deployment of version {deployment.job_version} failed: {cause.text}"
    return cause._replace(text=text, time_ns=deployment.modify_time)


# -- periodic and parameterized jobs ----------------------------------------------------------------


def _assess_workers(
    snapshot: Snapshot, job: Job, block: Workers, now_ns: int, checks: Sequence[HealthCheck]
) -> Assessment:
    child = snapshot.job(job.namespace, pool_job_id(job.id))
    if child is None or not runs_workers(child):
        return Assessment(health_of_workers(snapshot, job, block, None))
    health, recheck_ns = assess(snapshot, child, now_ns, checks)
    return Assessment(health_of_workers(snapshot, job, block, health), recheck_ns)


def _assess_parent(
    snapshot: Snapshot,
    job: Job,
    previous: JobHealth | None,
    now_ns: int,
    checks: Sequence[HealthCheck],
) -> Assessment:
    """Report a problem with a run in progress, or else the result of the last run."""
    key = (job.namespace, job.id)
    finished = _runs(snapshot, job, finished=True).rows(falling=True)
    # Opening a shell in a scheduled service must neither clear nor raise its alert.
    newest = next(
        (
            run
            for run in finished
            if OTHER_COMMAND_KEY not in (run.meta or ()) and not runs_workers(run)
        ),
        None,
    )
    last = _last_run(snapshot, newest, previous.last_run if previous else None, now_ns)
    live = list(itertools.islice(_runs(snapshot, job, finished=False), RUNS_INSPECTED))
    summary = snapshot.job_summary(*key)
    health = JobHealth(
        running=summary.children.running if summary and summary.children else 0,
        desired=snapshot.rows(schema.JOBS).count("live_parent", key),
        last_run=last,
    )

    def result(state: str, cause: Cause, recheck_ns: int = 0) -> Assessment:
        text, since, alloc_id, task = cause
        updated = msgspec.structs.replace(
            health, state=state, reason=text, since=since, alloc_id=alloc_id, task=task
        )
        return Assessment(updated, recheck_ns)

    if job.stop:
        return result(states.STOPPED, Cause(""))
    runs = [assess(snapshot, child, now_ns, checks) for child in live]
    recheck_ns = min((run.recheck_ns for run in runs if run.recheck_ns), default=0)
    for run, _ in runs:
        # A queue that is being worked off is not a problem.
        if run.state in states.UNHEALTHY and not (run.state == states.BLOCKED and health.running):
            cause = Cause(f"current run: {run.reason}", run.since, run.alloc_id, run.task)
            return result(run.state, cause, recheck_ns)
    if _is_scaled_to_zero(job):
        return result(states.STOPPED, Cause(SCALED_TO_ZERO), recheck_ns)
    overdue, due_ns = _overdue(job, live, now_ns)
    recheck_ns = min(filter(None, (recheck_ns, due_ns)), default=0)
    if overdue.state and (last is None or last.state != states.FAILED):
        return result(overdue.state, Cause(overdue.reason, overdue.since), recheck_ns)
    if job.periodic is not None and not job.periodic.enabled and last is None:
        return result(states.STOPPED, Cause("the schedule is disabled"), recheck_ns)
    if last is None:
        text = "the first run is in progress" if live else "no runs yet"
        return result(states.HEALTHY, Cause(text), recheck_ns)
    if last.state == states.SUCCEEDED:
        return result(states.SUCCEEDED, Cause("", last.finish_time), recheck_ns)
    if last.reason == SCALED_TO_ZERO:
        return result(states.HEALTHY, Cause("no runs since it was scaled up"), recheck_ns)
    if last.state == states.STOPPED and job.periodic is None:
        return result(states.HEALTHY, Cause("the last run was canceled"), recheck_ns)
    cause = Cause(f"last run: {last.reason}", last.finish_time, last.alloc_id, last.task)
    return result(states.FAILED, cause, recheck_ns)


def _overdue(job: Job, live: list[Job], now_ns: int) -> Assessment:
    """Report the oldest launch if it has outlasted its period. Otherwise, the state is ""."""
    launch_ns = next(filter(None, map(launch_of, live)), None)
    due_ns = launch_after(job, launch_ns) if launch_ns and is_launched(job) else None
    if job.periodic is None or launch_ns is None or due_ns is None or now_ns < due_ns:
        return Assessment(JobHealth(), due_ns or 0)
    reason = f"the run from {gotime.from_ns(launch_ns)} has not finished"
    health = JobHealth(state=states.HEALTHY, reason=reason, since=due_ns)
    if not job.periodic.prohibit_overlap:
        return Assessment(health)
    if now_ns < due_ns + _OVERDUE_NS:
        return Assessment(health, due_ns + _OVERDUE_NS)
    reason += ", so later runs are skipped; stop it, or set a time limit"
    return Assessment(msgspec.structs.replace(health, state=states.DEGRADED, reason=reason))


def _runs(snapshot: Snapshot, job: Job, *, finished: bool) -> Span[Job]:
    """Return a job's children, oldest first, without those of a purged job with the same ID."""
    runs = (job.namespace, job.id, finished)
    rows = ordered(snapshot.rows(schema.JOBS), schema.JOBS, "runs")
    return rows.between((*runs, job.create_index), (*runs, snapshot.index + 1))


def _last_run(
    snapshot: Snapshot, child: Job | None, known: LastRun | None, now_ns: int
) -> LastRun | None:
    if child is None or (known is not None and known.create_index > child.create_index):
        return known
    if result := _result_of(snapshot, child):
        health = _health_after(result, child)
    elif child.stop and known is not None and known.job_id == child.id:
        # Stopping a run that has already finished does not change its result.
        return known
    else:
        health = assess(snapshot, child, now_ns).health
    first = snapshot.job_version(child.namespace, child.id, 0) or child
    return LastRun(
        job_id=child.id,
        state=health.state,
        reason=STOPPED_EARLY if child.stop and result is None else health.reason,
        alloc_id=health.alloc_id,
        task=health.task,
        start_time=first.submit_time,
        finish_time=health.since,
        create_index=child.create_index,
    )
