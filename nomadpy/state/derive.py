"""Update derived rows before a transaction commits: job statuses, summaries and deployment counts.

Only this module writes them, based on each changed row's old and new values, so they always match their sources. As in Nomad,
an allocation's final status stays counted after it is deleted.

Source: updateSummaryWithAlloc, updateDeploymentWithAlloc, getJobStatus in nomad/state/state_store.go of Nomad.
"""

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.download_status import fetch_of
from nomadpy.models.jobs.job import Job, JobChildrenSummary, JobSummary, TaskGroupSummary
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.models.scheduling.deployment import DeploymentState
from nomadpy.models.scheduling.deployment_deadline import after_fetch
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import JobKey
from nomadpy.state.tables import child_queue, runs, services, withholding

_BINS = {
    "pending": "starting",
    "running": "running",
    "complete": "complete",
    "failed": "failed",
    "lost": "lost",
    "unknown": "unknown",
}
"""Maps each client status to its summary counter."""
_NO_COUNTS = TaskGroupSummary()


def settle(tx: Transaction) -> None:
    """Write all derived rows. Called once, after the transaction's other writes."""
    changes = tx.changes()
    if tx.schema.plain_data.issuperset([change.table for change in changes]):
        return
    allocs = [c for c in changes if c.table == "allocs"]
    finished = services.follow(tx, changes)
    with_withheld = changes + withholding.follow(tx, changes, finished)
    for follow in tx.schema.hooks.followers:
        follow(tx, with_withheld, finished)
    if allocs:
        _count_deployments(tx, allocs)
    touched = _set_statuses(tx, changes)
    child_queue.follow(tx)
    runs.follow(tx, touched)
    _count_summaries(tx, changes, allocs)


# -- job status -------------------------------------------------------------------------------------


def job_status(tx: Transaction, job: Job, *, collected: bool = False) -> str:
    """Return pending, running or dead. collected: evaluations or allocations of the job were deleted just now."""
    parameterized = job.parameterized_job is not None and not job.dispatched
    if job.type == "system" or job.periodic is not None or parameterized:
        return "dead" if job.stop else "running"
    key = (job.namespace, job.id)
    if tx.rows(schema.DEPLOYMENTS).count("live_job", key):
        return "running"
    if tx.rows(schema.ALLOCS).count("live_job", key):
        return "running"
    evals = tx.rows(schema.EVALS)
    if evals.count("live_job", key):
        return "pending"
    # A dead job stays dead when its last evaluation is collected. Registering it again makes it pending.
    if job.stop or collected or evals.count("job", key) or job.status == "dead":
        return "dead"
    return "pending"


def _set_statuses(tx: Transaction, changes: list[Change]) -> list[JobKey]:
    """Update the jobs that the changes affect, and return their keys."""
    collected: dict[JobKey, bool] = {}
    for change in changes:
        if change.table == "jobs":
            collected.setdefault(change.key, False)
        elif change.table in ("allocs", "evals", "deployments"):
            is_deleted = change.after is None and change.table != "deployments"
            # A row that moved to another job affects both.
            for row in (change.before, change.after):
                if row is not None:
                    key = (row.namespace, row.job_id)
                    collected[key] = collected.get(key, False) or is_deleted
    for key, is_deleted in collected.items():
        job = tx.job(*key)
        if job is None:
            continue
        status = job_status(tx, job, collected=is_deleted)
        if status != job.status:
            job = msgspec.structs.replace(job, status=status, modify_index=tx.index)
            tx.put(schema.JOBS, key, job)
    return list(collected)


# -- summaries --------------------------------------------------------------------------------------


def recount(tx: Transaction, job: Job, queued: dict[str, int] | None = None) -> JobSummary:
    """Rebuild a job's summary from its rows, at the transaction's index. queued: counts by group."""
    counts = {group.name: _Counts() for group in job.task_groups or []}
    for alloc in tx.allocs_by_job(job.namespace, job.id):
        if alloc.job is None or alloc.job.create_index == job.create_index:
            counts.setdefault(alloc.task_group, _Counts()).add(alloc.client_status, 1)
    for group, number in (queued or {}).items():
        counts.setdefault(group, _Counts()).queued = number
    children = dict.fromkeys(("pending", "running", "dead"), 0)
    for child in tx.jobs_by_parent(job.namespace, job.id):
        if not runs_workers(child):
            children[child.status] += 1
    return JobSummary(
        job_id=job.id,
        namespace=job.namespace,
        summary={group: group_counts.frozen() for group, group_counts in counts.items()},
        children=JobChildrenSummary(**children),
        create_index=job.create_index,
        modify_index=tx.index,
    )


class _Counts:
    """One group's mutable counts."""

    __slots__ = ("complete", "failed", "lost", "queued", "running", "starting", "unknown")

    def __init__(self, counts: TaskGroupSummary | None = None) -> None:
        counts = counts or _NO_COUNTS
        self.queued, self.starting, self.running = counts.queued, counts.starting, counts.running
        self.complete, self.failed = counts.complete, counts.failed
        self.lost, self.unknown = counts.lost, counts.unknown

    def add(self, client_status: str, number: int) -> None:
        """Adjust one counter. It stops at zero, because anything below that was never counted here."""
        name = _BINS.get(client_status)
        if name is not None:
            setattr(self, name, max(0, getattr(self, name) + number))

    def frozen(self) -> TaskGroupSummary:
        return TaskGroupSummary(
            queued=self.queued,
            starting=self.starting,
            running=self.running,
            complete=self.complete,
            failed=self.failed,
            lost=self.lost,
            unknown=self.unknown,
        )


def _count_summaries(tx: Transaction, changes: list[Change], allocs: list[Change]) -> None:
    fresh: dict[JobKey, None] = {}
    groups: dict[JobKey, dict[str, _Counts]] = {}
    # Each job as it was before the transaction, and after the status updates.
    jobs = tx.changes_to(schema.JOBS)
    for change in jobs:
        job: Job | None = change.after
        if job is None:
            tx.delete(schema.JOB_SUMMARIES, change.key)
        elif change.before is None:
            fresh[change.key] = None
        else:
            counts = _open(tx, groups, change.key)
            for group in job.task_groups or []:
                if counts is not None:
                    counts.setdefault(group.name, _Counts())
    _count_allocs(tx, groups, allocs)
    for change in changes:
        if change.table == "evals" and change.after is not None:
            _count_queued(tx, groups, change.after)
    for key, counts in groups.items():
        _close(tx, key, counts)
    for key in fresh:
        _begin(tx, key, changes)
    _count_children(tx, jobs, fresh)


def _begin(tx: Transaction, key: JobKey, changes: list[Change]) -> None:
    job = tx.job(*key)
    assert job is not None
    queued: dict[str, int] = {}
    for change in changes:
        evaluation: Evaluation | None = change.after if change.table == "evals" else None
        if evaluation is not None and (evaluation.namespace, evaluation.job_id) == key:
            queued.update(evaluation.queued_allocations or {})
    tx.put(schema.JOB_SUMMARIES, key, recount(tx, job, queued))


def _open(
    tx: Transaction, groups: dict[JobKey, dict[str, _Counts]], key: JobKey
) -> dict[str, _Counts] | None:
    counts = groups.get(key)
    if counts is None:
        summary = tx.job_summary(*key)
        if summary is None:
            return None
        counts = {name: _Counts(group) for name, group in (summary.summary or {}).items()}
        groups[key] = counts
    return counts


def _close(tx: Transaction, key: JobKey, counts: dict[str, _Counts]) -> None:
    summary = tx.job_summary(*key)
    if summary is None:
        return
    frozen = {name: group.frozen() for name, group in counts.items()}
    if frozen != summary.summary:
        summary = msgspec.structs.replace(summary, summary=frozen, modify_index=tx.index)
        tx.put(schema.JOB_SUMMARIES, key, summary)


def _count_allocs(
    tx: Transaction, groups: dict[JobKey, dict[str, _Counts]], allocs: list[Change]
) -> None:
    """Count each change in order, batching runs of similar new allocations, which plans produce."""
    key: JobKey | None = None
    summary: JobSummary | None = None
    arrived: tuple[str, str] | None = None
    number = 0
    for change in allocs:
        before: Allocation | None = change.before
        after: Allocation | None = change.after
        row = before if after is None else after
        assert row is not None
        if key is None or row.job_id != key[1] or row.namespace != key[0]:
            _count_arrivals(tx, groups, key, arrived, number)
            arrived, number = None, 0
            key = (row.namespace, row.job_id)
            summary = tx.job_summary(*key)
        if summary is None:
            continue
        old, new = _place(before, summary), _place(after, summary)
        if before is None and new == arrived:
            number += 1
            continue
        _count_arrivals(tx, groups, key, arrived, number)
        arrived, number = None, 0
        if before is None:
            arrived, number = new, 1
        elif old != new:
            counts = _open(tx, groups, key)
            assert counts is not None
            if old is not None and (after is not None or old[1] not in CLIENT_TERMINAL):
                counts.setdefault(old[0], _Counts()).add(old[1], -1)
            if new is not None:
                counts.setdefault(new[0], _Counts()).add(new[1], 1)
    _count_arrivals(tx, groups, key, arrived, number)


def _count_arrivals(
    tx: Transaction,
    groups: dict[JobKey, dict[str, _Counts]],
    key: JobKey | None,
    place: tuple[str, str] | None,
    number: int,
) -> None:
    """Add a job's new allocations to one summary counter, and subtract them from the queued count."""
    if key is None or place is None:
        return
    counts = _open(tx, groups, key)
    assert counts is not None
    group = counts.setdefault(place[0], _Counts())
    group.add(place[1], number)
    if place[1] == "pending":
        group.queued = max(0, group.queued - number)


def _place(alloc: Allocation | None, summary: JobSummary) -> tuple[str, str] | None:
    """The group and client status that an allocation is counted under; None when this summary does not count it."""
    # A job that was purged and registered again does not count its earlier allocations.
    if alloc is None or (alloc.job is not None and alloc.job.create_index != summary.create_index):
        return None
    return alloc.task_group, alloc.client_status


def _count_queued(
    tx: Transaction, groups: dict[JobKey, dict[str, _Counts]], evaluation: Evaluation
) -> None:
    if not evaluation.queued_allocations:
        return
    counts = _open(tx, groups, (evaluation.namespace, evaluation.job_id))
    if counts is None:
        return
    for name, number in evaluation.queued_allocations.items():
        if name in counts:
            counts[name].queued = number


def _count_children(tx: Transaction, jobs: list[Change], fresh: dict[JobKey, None]) -> None:
    """Update the parents' child counts. A new parent has already been fully counted."""
    for change in jobs:
        before: Job | None = change.before
        after: Job | None = change.after
        row = before if after is None else after
        assert row is not None
        parent = (row.namespace, row.parent_id)
        summary = tx.job_summary(*parent) if row.parent_id and parent not in fresh else None
        if summary is None or runs_workers(row):
            continue
        old = "" if before is None else before.status
        # A child that is removed stays counted as dead.
        new = "dead" if after is None else after.status
        if old == new:
            continue
        counts = msgspec.structs.asdict(summary.children or JobChildrenSummary())
        if old:
            counts[old] = max(0, counts[old] - 1)
        counts[new] += 1
        summary = msgspec.structs.replace(
            summary, children=JobChildrenSummary(**counts), modify_index=tx.index
        )
        tx.put(schema.JOB_SUMMARIES, parent, summary)


# -- deployments ------------------------------------------------------------------------------------


FETCH_FORMAT = 7
"""From this log format on, a deployment's progress deadline pauses while images and artifacts are fetched."""


class _Progress:
    """The changes to one group in one deployment."""

    __slots__ = ("canaries", "fetch_began_ns", "healthy", "placed", "unhealthy")

    def __init__(self) -> None:
        self.fetch_began_ns = 0
        self.placed = 0
        self.healthy = 0
        self.unhealthy = 0
        self.canaries: list[str] = []


def _count_deployments(tx: Transaction, allocs: list[Change]) -> None:
    by_deployment: dict[str, dict[str, _Progress]] = {}
    fetches_count = tx.log_format() >= FETCH_FORMAT
    for change in allocs:
        after: Allocation | None = change.after
        if after is not None and after.deployment_id:
            by_group = by_deployment.setdefault(after.deployment_id, {})
            progress = by_group.setdefault(after.task_group, _Progress())
            _progress_of(change.before, after, progress)
            if fetches_count and change.before is not None and not fetch_of(after)[0]:
                fetch_started = fetch_of(change.before)[0]
                progress.fetch_began_ns = min(
                    filter(None, (progress.fetch_began_ns, fetch_started)), default=0
                )
    for deployment_id, by_group in by_deployment.items():
        deployment = tx.deployment(deployment_id)
        if deployment is None:
            continue
        groups = dict(deployment.task_groups or {})
        for name, progress in by_group.items():
            if name in groups:
                groups[name] = _advance(groups[name], progress, tx.now_ns)
        if groups != deployment.task_groups:
            deployment = msgspec.structs.replace(
                deployment, task_groups=groups, modify_index=tx.index, modify_time=tx.now_ns
            )
            tx.put(schema.DEPLOYMENTS, deployment_id, deployment)


def _health(alloc: Allocation | None) -> bool | None:
    if alloc is None or alloc.deployment_status is None:
        return None
    return alloc.deployment_status.healthy


def _progress_of(before: Allocation | None, after: Allocation, progress: _Progress) -> None:
    if after.deployment_status is not None and after.deployment_status.canary:
        progress.canaries.append(after.id)
    if before is None or before.deployment_id != after.deployment_id:
        progress.placed += 1
        before = None
    old, new = _health(before), _health(after)
    if old == new:
        return
    progress.healthy += (new is True) - (old is True)
    progress.unhealthy += (new is False) - (old is False)


def _advance(state: DeploymentState, progress: _Progress, now_ns: int) -> DeploymentState:
    known = state.placed_canaries or []
    canaries = known + [alloc_id for alloc_id in progress.canaries if alloc_id not in known]
    deadline = state.require_progress_by
    if state.progress_deadline:
        started = progress.placed > 0 and gotime.to_ns(deadline) == 0
        moved_ns = now_ns + state.progress_deadline
        if started or (progress.healthy > 0 and moved_ns > gotime.to_ns(deadline)):
            deadline = gotime.from_ns(moved_ns)
        elif progress.fetch_began_ns:
            deadline = gotime.from_ns(after_fetch(state, progress.fetch_began_ns, now_ns))
    return msgspec.structs.replace(
        state,
        placed_canaries=canaries or state.placed_canaries,
        placed_allocs=state.placed_allocs + progress.placed,
        healthy_allocs=max(0, state.healthy_allocs + progress.healthy),
        unhealthy_allocs=max(0, state.unhealthy_allocs + progress.unhealthy),
        require_progress_by=deadline,
    )
