"""Bound the memory that runs use: limit each namespace's queue and results, and expire old results.

Results expire by the retention clock, which adds up the monotonic time that leaders have measured. A wrong wall clock can
therefore neither delete them early nor keep them forever. Changing a limit here needs a new log format.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from nomadpy.jobspec.children import MAX_QUEUED
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import (
    DEFAULT_RETENTION_NS,
    QUEUE_FORMAT,
    RETENTION_TICK_NS,
    RunPolicy,
    StoredRun,
)
from nomadpy.runtime.errors import DefiniteError
from nomadpy.state.engine.table import ordered
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ONLY, RUN_CLOCK, RUN_NOTICES, RUNS, JobKey, RunPhase

MAX_RESULT_BYTES = 64 << 20
MAX_QUEUE_BYTES = 256 << 20
"""Both are per namespace, and estimate memory on each server."""
RESERVE_BYTES = 32 << 20
"""Room beyond those limits for the jobs that have few runs, so that one job's flood cannot lock them out."""
_RESERVE_BYTES_PER_JOB = 2 << 20
RETRY_AFTER_S = 10
_BUSY_JOB_RESULTS = 100
"""A job with more results than this makes room from its own, so that a flood spares other jobs' results."""
_RUN_BYTES = 3000
_OBJECT_BYTES = 250
_INDEX_BYTES = 40


def check_queue(reads: Reads, child: Job, size: int) -> None:
    """Raise an error with status 429 if the queue of the child's parent or namespace is full."""
    check_room(reads, (child.namespace, child.parent_id), child.run_policy, size)


def check_room(reads: Reads, job: JobKey, policy: RunPolicy | None, size: int) -> None:
    """Raise an error with status 429 unless a job can have another run of this size."""
    namespace, job_id = job
    rows = reads.rows(RUNS)
    limit = (policy.max_queued if policy else 0) or MAX_QUEUED
    excess_bytes = rows.total(namespace).get("unfinished", 0) + size - MAX_QUEUE_BYTES
    if rows.count("phase", (*job, RunPhase.QUEUED)) >= limit:
        cause = f'job "{job_id}" has reached its limit of {limit} queued runs'
    elif excess_bytes > 0 and not _fits_in_reserve(reads, job, size, excess_bytes):
        cause = f'the unfinished runs of namespace "{namespace}" have reached their limit of {MAX_QUEUE_BYTES >> 20} MiB'
    else:
        return
    raise DefiniteError(
        f"{cause}; try again later, or cancel some",
        status=429,
        subcode="queue-full",
        retry_after_s=RETRY_AFTER_S,
    )


def _fits_in_reserve(reads: Reads, job: JobKey, size: int, excess_bytes: int) -> bool:
    if reads.log_format() < QUEUE_FORMAT or excess_bytes > RESERVE_BYTES:
        return False
    phases = (RunPhase.QUEUED, RunPhase.RUNNING)
    unfinished = sum(reads.rows(RUNS).count("phase", (*job, phase)) for phase in phases)
    return unfinished * size < _RESERVE_BYTES_PER_JOB


def size_of(row: StoredRun) -> int:
    """Estimate a result's memory. Unlike its encoded size, this does not depend on a server's version."""
    run = row.run
    tasks = [task for instance in run.instances for task in instance.tasks]
    texts = [run.job_id, run.run_job_id, run.reason, row.idempotency_key]
    texts += [key + value for key, value in run.meta.items()]
    texts += [instance.reason for instance in run.instances]
    texts += [task.stdout + task.stderr_tail for task in tasks]
    texts += [file.name for file in run.files]
    # Python uses up to four bytes for every character of a string that is not ASCII.
    size = sum(_OBJECT_BYTES + len(text) * (1 if text.isascii() else 4) for text in texts)
    size += _INDEX_BYTES * sum(map(len, run.failed_indexes.values()))
    if row.request is not None:
        size += len(row.request.payload or b"")
    return _RUN_BYTES + size


def displaced_by(reads: Reads, results: Sequence[StoredRun]) -> list[str]:
    """Return the IDs of the results to delete so that these new ones fit."""
    used: dict[str, int] = {}
    displaced: dict[str, None] = {}
    for result in results:
        namespace = result.run.namespace
        used.setdefault(namespace, reads.rows(RUNS).total(namespace).get("finished", 0))
        used[namespace] += result.size
        candidates = _expendable_first(reads, namespace, result.run.job_id)
        while used[namespace] > MAX_RESULT_BYTES and (row := next(candidates, None)):
            if row.run.id not in displaced:
                displaced[row.run.id] = None
                used[namespace] -= row.size
    return list(displaced)


def _expendable_first(reads: Reads, namespace: str, job_id: str) -> Iterator[StoredRun]:
    rows = reads.rows(RUNS)
    finished = (namespace, job_id, RunPhase.FINISHED)
    if rows.count("phase", finished) > _BUSY_JOB_RESULTS:
        end = (namespace, job_id, RunPhase.FINISHED + 1)
        yield from ordered(rows, RUNS, "turn").between(finished, end)
    yield from expired(reads, namespace, float("inf"))


def clock_ns(reads: Reads) -> int:
    """Return the retention clock."""
    return reads.rows(RUN_CLOCK).get(ONLY) or 0


def advance_clock(tx: Transaction, reading_ns: int) -> None:
    """Set the retention clock, which never goes back."""
    if reading_ns > clock_ns(tx):
        tx.put(RUN_CLOCK, ONLY, reading_ns)


def expiry_ns(reads: Reads, job: Job) -> int:
    """Return when a result of this job that is recorded now expires."""
    return expiry_under(reads, job.run_policy)


def expiry_under(reads: Reads, policy: RunPolicy | None) -> int:
    """Like `expiry_ns`, for a job's `runs` block. The next tick includes time that has already passed."""
    retention_ns = (policy.retention if policy else 0) or DEFAULT_RETENTION_NS
    return clock_ns(reads) + RETENTION_TICK_NS + retention_ns


def expired(reads: Reads, namespace: str, reading_ns: float) -> Iterable[StoredRun]:
    """Return the results that have expired at a reading of the retention clock, earliest first."""
    by_expiry = ordered(reads.rows(RUNS), RUNS, "expiry")
    return by_expiry.between((namespace, 1), (namespace, reading_ns + 1))


def delete(tx: Transaction, run_ids: Iterable[str]) -> None:
    """Delete runs and their undelivered notices."""
    for run_id in run_ids:
        tx.delete(RUNS, run_id)
        tx.delete(RUN_NOTICES, run_id)


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's results, so that a new namespace with its name does not inherit them."""
    delete(tx, [row.run.id for row in expired(tx, namespace, float("inf"))])
