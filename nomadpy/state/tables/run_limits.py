"""Bound the memory that runs use: limit each namespace's queue and results, and expire old results.

Results expire by the retention clock, which adds up the monotonic time that leaders have measured. A wrong wall clock can
therefore neither delete them early nor keep them forever. Changing a limit here needs a new log format.
"""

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
from nomadpy.models.jobs.run_files import job_account
from nomadpy.runtime.errors import DefiniteError
from nomadpy.state.engine.table import ordered
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import (
    ONLY,
    RUN_ARCHIVE_USAGE,
    RUN_CLOCK,
    RUN_NOTICES,
    RUNS,
    JobKey,
    RunPhase,
)

# These limits are per namespace, and estimate memory on each server.
MAX_RESULT_BYTES = 64 << 20
"""For results that are rows. The leader archives the excess. Before QUEUE_FORMAT, new results displace it."""
MAX_UNSENT_BYTES = 64 << 20
"""For results whose notices have not been sent, which are never archived."""
MAX_ARCHIVE_BYTES = 256 << 20
"""The leader deletes the excess early, unless it is recent."""
ARCHIVE_SLACK_BYTES = 16 << 20
"""How far the archive can exceed its limit before runs are rejected, which gives the leader time to make room."""
MAX_QUEUE_BYTES = 256 << 20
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
        _check_results(reads, job, policy)
        return
    raise _try_later(f"{cause}; try again later, or cancel some", "queue-full")


def _check_results(reads: Reads, job: JobKey, policy: RunPolicy | None) -> None:
    """Both sums are 0 before QUEUE_FORMAT."""
    namespace, job_id = job
    if policy is not None and policy.notify:
        unsent = reads.rows(RUN_NOTICES).total(namespace)
        excess_bytes = unsent.get("bytes", 0) - MAX_UNSENT_BYTES
        if _is_over_share(unsent.get(job_account(job_id), 0), excess_bytes):
            raise _try_later(
                f'the results with unsent notices in namespace "{namespace}" have reached their limit of '
                f'{MAX_UNSENT_BYTES >> 20} MiB; check that channel "{policy.notify}" works, and try again later',
                "notices-full",
            )
    excess_bytes = archive_excess_bytes(reads, namespace) - ARCHIVE_SLACK_BYTES
    if excess_bytes > 0 and _is_over_share(archived_bytes(reads, job), excess_bytes):
        raise _try_later(
            f'the results of namespace "{namespace}" have reached their limit of {MAX_ARCHIVE_BYTES >> 20} MiB, and are too '
            "recent to be deleted early, or have idempotency keys; try again later, or delete some with `nomadpy runs delete`",
            "results-full",
        )


def _is_over_share(job_bytes: int, excess_bytes: int) -> bool:
    """Past a limit, a job can continue while it uses less than what is left of the reserve."""
    return excess_bytes > 0 and job_bytes >= RESERVE_BYTES - excess_bytes


def _try_later(message: str, subcode: str) -> DefiniteError:
    return DefiniteError(message, status=429, subcode=subcode, retry_after_s=RETRY_AFTER_S)


def archive_excess_bytes(reads: Reads, namespace: str) -> int:
    """Return how far a namespace's archive is above its limit, which is negative if it has room."""
    return reads.rows(RUN_ARCHIVE_USAGE).total(namespace).get("bytes", 0) - MAX_ARCHIVE_BYTES


def archived_bytes(reads: Reads, job: JobKey) -> int:
    """Return the size of a job's archived results."""
    usage = reads.rows(RUN_ARCHIVE_USAGE).get(job)
    return usage.size if usage else 0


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
    # Results have no warnings before log format 15, so their sizes stay as they are.
    texts += [warning for instance in run.instances for warning in instance.warnings]
    texts += [file.name for file in run.files]
    # Python uses up to four bytes for every character of a string that is not ASCII.
    size = sum(_OBJECT_BYTES + len(text) * (1 if text.isascii() else 4) for text in texts)
    size += _INDEX_BYTES * sum(map(len, run.failed_indexes.values()))
    if row.request is not None:
        size += len(row.request.payload or b"")
    return _RUN_BYTES + size


def displaced_by(reads: Reads, results: Sequence[StoredRun]) -> list[str]:
    """Return the IDs of the results to delete so that these new ones fit, before QUEUE_FORMAT."""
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
