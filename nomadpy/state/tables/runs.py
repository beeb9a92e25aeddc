"""Keep a record of every run of a batch job.

The entry that starts a job opens its run, and the entry that ends it records the result, so no election or garbage
collection can come in between. A finished run is never written again. If its job runs again, that is a new run.
"""

import hashlib
import uuid

from msgspec.structs import replace

from nomadpy.hcl.durations import format_duration
from nomadpy.jobspec.children import is_parent, run_owner
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.run_results import Evidence, with_result
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.frameworks.framework import launched_by
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import (
    CANCELED,
    KEPT_KEYS_FORMAT,
    QUEUE_FORMAT,
    QUEUED,
    RUNNING,
    RUNS_FORMAT,
    SUCCEEDED,
    TIMED_OUT,
    Run,
    RunPolicy,
    RunRequest,
    StoredRun,
)
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state import archived_runs, run_locator
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import EVALS, JOBS, RUNS, JobKey
from nomadpy.state.tables import child_queue, run_files, run_limits, run_notices


def follow(tx: Transaction, touched: list[JobKey]) -> None:
    """Open, update and finish the runs of the jobs whose rows changed. Job statuses must be up to date."""
    if not touched or tx.log_format() < RUNS_FORMAT:
        return
    earlier = {change.key: change.before for change in tx.changes_to(JOBS)}
    rows = []
    for key in touched:
        job = tx.job(*key)
        if row := _next_row(tx, earlier.get(key, job), job):
            rows.append(row)
    if not rows:
        return
    results = [row for row in rows if row.run.finished]
    if results and tx.log_format() < QUEUE_FORMAT:
        # Read everything before writing, because ordered reads of a modified table are slower.
        run_limits.delete(tx, run_limits.displaced_by(tx, results))
    for row in rows:
        tx.put(RUNS, row.run.id, row)


def _next_row(tx: Transaction, before: Job | None, job: Job | None) -> StoredRun | None:
    """Return the job's run if this transaction changes it."""
    if job is None or not _is_runnable(job):
        # It was purged or replaced by another kind of job, if it ever had a run.
        if before is None or before is job or (row := _unfinished(tx, before)) is None:
            return None
        return _finished(tx, row, replace(before, stop=True))
    stored = _unfinished(tx, job)
    if stored is not None:
        row = _in_progress(tx, stored, job)
    elif _begins(tx, before, job):
        previous = tx.run_of(job)
        request = previous.request if previous else _dispatch_request(job)
        row = opened(tx, job, request, previous, interpolates=request is not None)
        row = _in_progress(tx, row, job)
    else:
        return None
    if _has_ended(tx, job):
        return _finished(tx, row, job)
    return None if row is stored else row


def _is_runnable(job: Job) -> bool:
    return job.type in BATCH_TYPES and not is_parent(job) and not launched_by(job)


def _unfinished(reads: Reads, job: Job) -> StoredRun | None:
    rows = select(reads.rows(RUNS), "unfinished", (job.namespace, job.id))
    return rows[0] if rows else None


def _begins(tx: Transaction, before: Job | None, job: Job) -> bool:
    """Whether a job without an unfinished run needs one. A pending evaluation is not enough: it may find nothing to do."""
    if job.stop:
        return False
    if before is None or before.job_modify_index != job.job_modify_index:
        return True
    # A job that was already running started before the log format had runs.
    is_running = "running" in (before.status, job.status)
    return is_running or tx.rows(EVALS).count("blocked_job", (job.namespace, job.id)) > 0


def _dispatch_request(job: Job) -> RunRequest | None:
    """Reconstruct the request for a job that Nomad's dispatch route created."""
    rules = job.parameterized_job
    if rules is None:
        return None
    parameters = {*(rules.meta_required or ()), *(rules.meta_optional or ())}
    meta = {key: value for key, value in (job.meta or {}).items() if key in parameters}
    return RunRequest(meta=meta, payload=job.payload)


def opened(
    tx: Transaction,
    job: Job,
    request: RunRequest | None,
    previous: StoredRun | None,
    *,
    interpolates: bool = False,
) -> StoredRun:
    """Return a new run of a stored job. It keeps the `previous` attempt's results for the indexes that the job skips.

    interpolates: see StoredRun. A later attempt inherits it instead.
    """
    seed = f"{job.namespace}/{job.id}/{tx.index}/{tx.now_ns}".encode()
    run = Run(
        id=str(uuid.UUID(bytes=hashlib.sha256(seed).digest()[:16], version=4)),
        namespace=job.namespace,
        job_id=run_owner(job),
        run_job_id=job.id,
        priority=job.priority,
        meta=(request.meta if request else None) or {},
        inputs=tuple(job.run_inputs or ()),
        submit_time=tx.now_ns if previous else job.submit_time,
        counts=_counts(job),
        create_index=tx.index,
        modify_index=tx.index,
    )
    if previous is not None:
        done = {group: set(indexes) for group, indexes in (job.done_indexes or {}).items()}
        kept = tuple(
            instance
            for instance in previous.run.instances
            if instance.index in done.get(instance.group, ())
        )
        attempt = previous.run.attempt + 1
        run = replace(run, attempt=attempt, retry_of=previous.run.id, instances=kept)
        interpolates = previous.interpolates
    # The child job is collected long before its result.
    keeps_token = previous is None and tx.log_format() >= KEPT_KEYS_FORMAT
    return StoredRun(
        run=run,
        job_create_index=job.create_index,
        job_version=job.version,
        request=request,
        idempotency_key=job.dispatch_idempotency_token if keeps_token else "",
        queue_key=child_queue.limit_of(job, None)[1],
        interpolates=interpolates and tx.log_format() >= QUEUE_FORMAT,
    )


def _counts(job: Job) -> dict[str, int]:
    return {group.name: group.count for group in job.task_groups or ()}


def _in_progress(tx: Transaction, row: StoredRun, job: Job) -> StoredRun:
    """Follow the job's start and its updates. Returns the same object if nothing changed."""
    if job.stop:
        return row
    run = row.run
    if job.version != row.job_version:
        run = replace(run, priority=job.priority, counts=_counts(job))
    if run.state == QUEUED and job.status == "running":
        run = replace(run, state=RUNNING, start_time=tx.now_ns)
    if run is row.run:
        return row
    return replace(row, run=replace(run, modify_index=tx.index), job_version=job.version)


def _has_ended(tx: Transaction, job: Job) -> bool:
    """Whether none of the job's tasks is running or can still start."""
    key = (job.namespace, job.id)
    if job.status == "running" or (job.status == "pending" and not job.stop):
        return False
    # Until a stop has been evaluated, an earlier plan can still place the job. A delayed evaluation will place nothing.
    for evaluation in select(tx.rows(EVALS), "live_job", key):
        if evaluation.status == "pending" and evaluation.wait_until == ZERO_TIME:
            return False
    return all(
        alloc.client_status not in ("pending", "running") for alloc in tx.allocs_by_job(*key)
    )


def _finished(tx: Transaction, row: StoredRun, job: Job) -> StoredRun:
    """Return the run with the result of its job."""
    evidence = Evidence(
        job=job,
        version=row.job_version,
        allocs=list(tx.allocs_by_job(job.namespace, job.id)),
        evaluations=list(tx.evals_by_job(job.namespace, job.id)),
        result_of=lambda alloc_id: run_files.result_of(tx, alloc_id),
    )
    return concluded(tx, row, with_result(row.run, evidence), job.run_policy)


def concluded(tx: Transaction, row: StoredRun, result: Run, policy: RunPolicy | None) -> StoredRun:
    """Return the row for a run's result, and queue its notice."""
    run = replace(result, finish_time=tx.now_ns, modify_index=tx.index)
    if row.missed_start and run.state == CANCELED and row.request is not None:
        limit = format_duration(row.request.start_within or 0)
        run = replace(run, state=TIMED_OUT, reason=f"it did not start within {limit}")
    request = None if run.state == SUCCEEDED else row.request
    expiry_ns = run_limits.expiry_under(tx, policy)
    row = replace(row, run=run, request=request, hold="", expiry_ns=expiry_ns)
    row = replace(row, size=run_limits.size_of(row))
    if policy is not None and policy.notify:
        run_notices.enqueue(tx, run, policy.notify, row.size)
    return row


def with_key(reads: Reads, job: JobKey, key: str, fingerprint: str | None) -> StoredRun | None:
    """Return the job's run with an idempotency key. Raises InvalidRequestError (422) if another request used the key.

    fingerprint: the request's digest, or None if it is not known yet.
    """
    if not key:
        return None
    rows = select(reads.rows(RUNS), "idempotency_key", (*job, key))
    row = rows[0] if rows else archived_runs.find(reads, run_locator.key_name(*job, key))
    # Nomad's dispatch route records no fingerprint.
    if row is not None and row.fingerprint and fingerprint not in (None, row.fingerprint):
        raise InvalidRequestError(
            f"this Idempotency-Key started run {row.run.id} with a different request; "
            "use a new key for new work",
            status=422,
            subcode="key-reused",
        )
    return row


def job_with_token(reads: Reads, job: JobKey, token: str) -> Job | None:
    """Return the child job that was dispatched with an idempotency token, or whose run has it as its key."""
    if children := select(reads.rows(JOBS), "dispatch_token", (*job, token)):
        return children[0]
    row = with_key(reads, job, token, None)
    return reads.job(row.run.namespace, row.run.run_job_id) if row else None


def dispatched_with(reads: Reads, job: JobKey, token: str) -> StoredRun | None:
    """Return the run of the child job that has an idempotency token."""
    child = job_with_token(reads, job, token)
    return reads.newest_run(child.namespace, child.id) if child else None


def retryable(reads: Reads, run_id: str) -> StoredRun:
    """Return a run that can be retried. Raises NotFoundError or ConflictError."""
    row = reads.run(run_id)
    if row is None:
        raise NotFoundError("run not found")
    if not row.run.finished:
        raise ConflictError(f"run {run_id} is still {row.run.state}; wait for it, or cancel it")
    if row.run.state == SUCCEEDED:
        raise ConflictError(f"run {run_id} succeeded, so it has nothing to retry; start a new run")
    rows = select(reads.rows(RUNS), "retry_of", run_id)
    if later := rows[0] if rows else archived_runs.find(reads, run_locator.retry_name(run_id)):
        raise ConflictError(
            f"run {run_id} was already retried; its next attempt is run {later.run.id}"
        )
    return row


def is_worker_lost(reads: Reads, alloc_id: str) -> bool:
    """Whether no result can be expected from a worker's allocation."""
    alloc = reads.alloc(alloc_id)
    if alloc is None or client_terminal(alloc) or alloc.client_status == "unknown":
        return True
    node = reads.node(alloc.node_id)
    return node is None or node.status in ("down", "disconnected")
