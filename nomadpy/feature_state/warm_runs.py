"""Give the runs of a job with warm workers to those workers, and record how each execution ended.

Runs are assigned in the log: the entry that submits a run also gives it a free worker, and the entry that records a result
gives that worker the next run. A run therefore takes two entries, and a new leader knows who has what. An outcome counts
only if it names the worker's session and the run's current execution, so a run has one result however often it executes.
"""

import itertools
import math
from collections.abc import Iterable
from operator import attrgetter

from msgspec.structs import replace

from nomadpy.feature_state import broken_workers
from nomadpy.fsm.commands.base import Command
from nomadpy.jobspec.run_results import MAX_REASON, STOPPED_EARLY
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.jobs import run as states
from nomadpy.models.jobs.run import (
    HOLDS_FORMAT,
    Run,
    RunInstance,
    RunRequest,
    RunTask,
    StoredRun,
    WarmRun,
)
from nomadpy.models.jobs.run_files import RunFile, TaskOutput
from nomadpy.models.jobs.workers import Outcome, Worker, WorkerUpdate, runs_workers, workers_of
from nomadpy.models.nodes.node import NOT_RESPONDING
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec, ordered, select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RUN_BLOBS, RUNS, JobKey
from nomadpy.state.tables import run_files, run_holds, run_limits, runs

MAX_PASSED = 32
"""How many waiting runs an idle worker can pass because they are not for it."""
_REFUSED_PER_ENTRY = 100
_SHORT_QUEUE = 16
"""Sorting this many runs costs less than an ordered read of a table that is being changed."""
_STATES = {
    "succeeded": states.SUCCEEDED,
    "rejected": states.FAILED,
    "failed": states.FAILED,
    "timed_out": states.TIMED_OUT,
}


WORKERS: TableSpec[str, Worker] = TableSpec(
    "workers",
    key_type=str,
    row_type=Worker,
    indexes={
        "job": attrgetter("namespace", "job_id"),
        "suspect": lambda row: (row.namespace, row.job_id) if row.suspicion else None,
    },
)
"""By allocation ID."""


class WarmRunStart(Command, frozen=True, kw_only=True, omit_defaults=True, tag=143):
    """Queue a run for its job's workers. Value: the ID of the run that has the idempotency key."""

    run_id: str
    job: tuple[str, str]
    group: str
    priority: int
    warm: WarmRun
    request: RunRequest
    inputs: tuple[RunFile, ...] = ()
    retry_of: str = ""
    idempotency_key: str = ""
    fingerprint: str = ""
    size: int = 0


class WorkersReport(Command, frozen=True, kw_only=True, omit_defaults=True, tag=144):
    """Record what a node reports about its workers, and give the free ones their next runs."""

    node_id: str
    updates: list[WorkerUpdate]


class WarmQueueAdvance(Command, frozen=True, kw_only=True, omit_defaults=True, tag=145):
    """Take back the runs of a job's lost workers, and assign what can start.

    resumed: by run ID, the execution whose retry delay is over.
    """

    job: tuple[str, str]
    resumed: dict[str, int] = {}


class _Candidate:
    """A worker that accepts runs."""

    __slots__ = ("free", "is_idle", "job_index", "worker")

    def __init__(self, worker: Worker, job_index: int, free: int, *, is_idle: bool) -> None:
        self.worker = worker
        self.job_index = job_index
        self.free = free
        self.is_idle = is_idle

    def take(self, row: StoredRun) -> bool:
        """Accept a run, if possible. One that must run alone keeps later runs away until the worker is idle."""
        runs_alone = _progress(row).runs_alone
        has_room = self.is_idle or not runs_alone
        self.free = 0 if runs_alone else self.free - 1
        self.is_idle = False
        return has_room


def start(tx: Transaction, row: StoredRun) -> None:
    """Store a new run, and give it to a free worker unless other runs are waiting."""
    job = (row.run.namespace, row.run.job_id)
    is_next = not row.hold and not tx.rows(RUNS).count("waiting", job)
    if is_next and (chosen := _choose(row, _candidates(tx, job, tx.now_ns))):
        row = _assigned(tx, row, chosen.worker)
    tx.put(RUNS, row.run.id, row)


def assignments(reads: Reads, job: JobKey, now_ns: int) -> list[tuple[StoredRun, Worker]]:
    """Return the waiting runs that can start now, each with its worker."""
    rows = reads.rows(RUNS)
    waiting = rows.count("waiting", job)
    if not waiting:
        return []
    candidates = _candidates(reads, job, now_ns)
    free = sum(candidate.free for candidate in candidates)
    if not free:
        return []
    queue: Iterable[StoredRun]
    if waiting <= _SHORT_QUEUE:
        queue = sorted(select(rows, "waiting", job), key=RUNS.orders["waiting"].place)
    else:
        queue = ordered(rows, RUNS, "waiting").between(job, (*job, float("inf")))
    pairs = []
    for row in itertools.islice(queue, free + MAX_PASSED):
        if (chosen := _choose(row, candidates)) and chosen.take(row):
            pairs.append((row, chosen.worker))
        if not any(candidate.free for candidate in candidates):
            break
    return pairs


def assign(tx: Transaction, job: JobKey) -> None:
    """Start the job's waiting runs on its free workers. A run whose files would not fit fails without being executed."""
    pairs = assignments(tx, job, tx.now_ns)
    limit_bytes = _progress(pairs[0][0]).files_limit_bytes if pairs else 0
    fitting = run_files.runs_that_fit(tx, job, limit_bytes) if limit_bytes else math.inf
    if fitting < 1:
        for run_id in tx.rows(RUNS).members("waiting", job)[:_REFUSED_PER_ENTRY]:
            row = tx.rows(RUNS).get(run_id)
            assert row is not None
            _finish(
                tx, row, states.FAILED, None, f"it was not executed: {run_files.no_room_text(job)}"
            )
        return
    if fitting < math.inf:
        rows = tx.rows(RUNS)
        busy = sum(
            rows.count("worker", alloc_id) for alloc_id in tx.rows(WORKERS).members("job", job)
        )
        del pairs[max(int(fitting) - busy, 0) :]
    for row, worker in pairs:
        tx.put(RUNS, row.run.id, _assigned(tx, row, worker))


def _candidates(reads: Reads, job: JobKey, now_ns: int) -> list[_Candidate]:
    candidates = []
    for worker in select(reads.rows(WORKERS), "job", job):
        alloc = reads.alloc(worker.alloc_id)
        node = reads.node(worker.node_id)
        if alloc is None or node is None or not worker.is_accepting or worker.fault:
            continue
        settings = workers_of(alloc.job)
        is_wanted = alloc.desired_status == "run" and not client_terminal(alloc)
        if settings and is_wanted and node.status_description != NOT_RESPONDING:
            busy = reads.rows(RUNS).count("worker", worker.alloc_id)
            is_taken = busy == 1 and _has_lone_run(reads, worker)
            free = 0 if is_taken else max(settings.capacity - busy, 0)
            candidates.append(_Candidate(worker, settings.parent_index, free, is_idle=not busy))
    if any(candidate.worker.suspicion is None for candidate in candidates):
        for candidate in candidates:
            if broken_workers.is_pausing(candidate.worker, now_ns):
                candidate.free = 0
    return candidates


def _has_lone_run(reads: Reads, worker: Worker) -> bool:
    [row] = select(reads.rows(RUNS), "worker", worker.alloc_id)
    return _progress(row).runs_alone


def _choose(row: StoredRun, candidates: list[_Candidate]) -> _Candidate | None:
    """Return the least busy worker for a run, unless one has failures to disprove.

    A retry waits for another node, or else for another worker, because a broken one is always free.
    """
    warm = _progress(row)
    current = [candidate for candidate in candidates if candidate.job_index >= warm.job_index]
    if warm.failed_nodes:
        current = _untried(warm, current)
    return max(
        (candidate for candidate in current if candidate.free),
        key=lambda candidate: (candidate.worker.suspicion is not None, candidate.free),
        default=None,
    )


def _untried(warm: WarmRun, candidates: list[_Candidate]) -> list[_Candidate]:
    elsewhere = [
        candidate for candidate in candidates if candidate.worker.node_id not in warm.failed_nodes
    ]
    # A worker that has succeeded since then is not broken.
    others = [
        candidate
        for candidate in candidates
        if candidate.worker.suspicion is None
        or candidate.worker.session not in warm.failed_sessions
    ]
    return elsewhere or others or candidates


def _assigned(tx: Transaction, row: StoredRun, worker: Worker) -> StoredRun:
    warm = _progress(row)
    run = replace(
        row.run,
        state=states.RUNNING,
        reason="",
        alloc_id=worker.alloc_id,
        start_time=row.run.start_time or tx.now_ns,
        modify_index=tx.index,
    )
    warm = replace(warm, worker=worker.alloc_id, executions=warm.executions + 1, index=tx.index)
    return replace(row, run=run, warm=warm)


def report(tx: Transaction, node_id: str, updates: Iterable[WorkerUpdate]) -> None:
    """Apply a node's updates. Those that are out of date change nothing."""
    jobs: dict[JobKey, None] = {}
    for update in updates:
        worker = tx.rows(WORKERS).get(update.alloc_id)
        if worker is not None and worker.node_id != node_id:
            continue
        if worker is None or worker.session != update.session:
            if update.availability != "ready":
                continue
            worker = _begin_session(tx, node_id, update)
        elif update.outcome is not None:
            _record(tx, worker, update.outcome)
        elif update.availability == "gone":
            remove_worker(tx, worker.alloc_id)
        else:
            worker = replace(worker, is_accepting=update.availability == "ready")
            if update.wants_replacement and tx.log_format() >= HOLDS_FORMAT:
                worker = replace(worker, wants_replacement=True)
            tx.put(WORKERS, worker.alloc_id, worker)
        if worker is not None:
            jobs[worker.namespace, worker.job_id] = None
    for job in jobs:
        assign(tx, job)


def _begin_session(tx: Transaction, node_id: str, update: WorkerUpdate) -> Worker | None:
    alloc = tx.alloc(update.alloc_id)
    if alloc is None or alloc.job is None or alloc.node_id != node_id:
        return None
    if not runs_workers(alloc.job) or runs.is_worker_lost(tx, alloc.id):
        return None
    remove_worker(tx, alloc.id)
    worker = Worker(
        alloc_id=alloc.id,
        namespace=alloc.namespace,
        job_id=alloc.job.parent_id,
        node_id=node_id,
        session=update.session,
        index=tx.index,
    )
    tx.put(WORKERS, alloc.id, worker)
    return worker


def remove_worker(tx: Transaction, alloc_id: str) -> None:
    """Forget a worker, and put its runs back in the queue."""
    if worker := tx.delete(WORKERS, alloc_id):
        for row in select(tx.rows(RUNS), "worker", alloc_id):
            lost = Outcome(
                run_id=row.run.id,
                execution=_progress(row).executions,
                ending="interrupted",
                reason="its worker was lost",
            )
            _record(tx, worker, lost)


def _record(tx: Transaction, worker: Worker, outcome: Outcome) -> None:
    row = tx.rows(RUNS).get(outcome.run_id)
    warm = row.warm if row is not None else None
    if row is None or warm is None:
        return
    if warm.worker != worker.alloc_id or warm.executions != outcome.execution:
        return
    blobs = tx.rows(RUN_BLOBS)
    if any(file.size and not blobs.get((worker.namespace, file.digest)) for file in outcome.files):
        reason = "its outputs were deleted before its result was recorded"
        outcome = replace(outcome, ending="interrupted", reason=reason, printed=None, outputs=())
    keeps_records = tx.log_format() >= HOLDS_FORMAT
    if keeps_records and outcome.ending in ("succeeded", "failed"):
        _judge(tx, worker, warm, outcome)
    is_blameless = outcome.ending in ("interrupted", "crashed_in_company")
    runs_again = is_blameless or (outcome.ending == "failed" and warm.retries)
    if not runs_again or warm.is_canceled:
        is_stopped = runs_again or outcome.ending == "canceled"
        state = states.CANCELED if is_stopped else _STATES[outcome.ending]
        _finish(tx, row, state, _instance(tx, row, worker, outcome, state))
        return
    runs_alone = warm.runs_alone or outcome.ending == "crashed_in_company"
    warm = replace(warm, worker="", runs_alone=runs_alone)
    if outcome.ending == "failed":
        failed_nodes = tuple(dict.fromkeys((*warm.failed_nodes, worker.node_id)))
        warm = replace(warm, retries=warm.retries - 1, failed_nodes=failed_nodes, is_delayed=True)
        if keeps_records and worker.session not in warm.failed_sessions:
            warm = replace(warm, failed_sessions=(*warm.failed_sessions, worker.session))
    reason = f"waiting to run again: {outcome.reason}"[:MAX_REASON]
    run = replace(row.run, reason=reason, modify_index=tx.index)
    tx.put(RUNS, run.id, replace(row, run=run, warm=warm))


def _judge(tx: Transaction, worker: Worker, warm: WarmRun, outcome: Outcome) -> None:
    """Add a success or a failure to the records of the job's workers."""
    has_succeeded = outcome.ending == "succeeded"
    revise = (
        broken_workers.after_success_elsewhere
        if has_succeeded
        else broken_workers.after_failure_elsewhere
    )
    for suspect in select(tx.rows(WORKERS), "suspect", (worker.namespace, worker.job_id)):
        assert suspect.suspicion is not None
        if suspect.alloc_id != worker.alloc_id:
            suspicion = revise(suspect.suspicion, outcome.run_id)
        else:
            suspicion = None if has_succeeded else suspect.suspicion
        if suspicion != suspect.suspicion:
            tx.put(WORKERS, suspect.alloc_id, replace(suspect, suspicion=suspicion))
    if not has_succeeded and not warm.failed_sessions:
        worker = broken_workers.after_failure(worker, outcome.run_id, tx.now_ns)
        tx.put(WORKERS, worker.alloc_id, worker)


def _instance(
    reads: Reads, row: StoredRun, worker: Worker, outcome: Outcome, state: str
) -> RunInstance:
    warm = _progress(row)
    printed = outcome.printed or TaskOutput(task=warm.task)
    exit_code = {states.SUCCEEDED: 0, states.FAILED: 1}.get(state)
    task = RunTask(
        task=warm.task,
        exit_code=exit_code,
        stdout=printed.stdout,
        stdout_file=printed.stdout_file,
        stdout_problem=printed.stdout_problem,
        stderr_tail=printed.stderr_tail,
    )
    node = reads.node(worker.node_id)
    return RunInstance(
        group=next(iter(row.run.counts)),
        index=0,
        state=state,
        reason=STOPPED_EARLY if state == states.CANCELED else outcome.reason[:MAX_REASON],
        exit_code=exit_code,
        attempts=warm.executions,
        alloc_id=worker.alloc_id,
        node_name=node.name if node is not None else "",
        outputs=outcome.outputs,
        tasks=(task,),
    )


def _finish(
    tx: Transaction,
    row: StoredRun,
    state: str,
    instance: RunInstance | None,
    reason: str = STOPPED_EARLY,
) -> None:
    has_failed = state in (states.FAILED, states.TIMED_OUT)
    result = replace(
        row.run,
        state=state,
        finished=True,
        reason=instance.reason if instance else reason,
        exit_code=instance.exit_code if instance else None,
        alloc_id=row.run.alloc_id if has_failed else "",
        task=_progress(row).task if has_failed else "",
        failed_indexes={} if state == states.SUCCEEDED else {name: [0] for name in row.run.counts},
        instances=(instance,) if instance else (),
    )
    job = tx.job(result.namespace, result.job_id)
    finished = runs.concluded(tx, replace(row, warm=None), result, job.run_policy if job else None)
    tx.put(RUNS, result.id, finished)


def cancel(tx: Transaction, row: StoredRun) -> None:
    """End a waiting run, or have its worker stop it."""
    warm = _progress(row)
    if not warm.worker:
        _finish(tx, row, states.CANCELED, None)
    elif not warm.is_canceled:
        tx.put(RUNS, row.run.id, replace(row, warm=replace(warm, is_canceled=True, index=tx.index)))


def resume(tx: Transaction, run_id: str, execution: int) -> None:
    """End the retry delay that followed an execution."""
    row = tx.rows(RUNS).get(run_id)
    if row is not None and row.warm and row.warm.is_delayed and row.warm.executions == execution:
        tx.put(RUNS, run_id, replace(row, warm=replace(row.warm, is_delayed=False)))


def _progress(row: StoredRun) -> WarmRun:
    assert row.warm is not None
    return row.warm


def apply_warm_run_start(tx: Transaction, c: WarmRunStart) -> object:
    if original := runs.with_key(tx, c.job, c.idempotency_key, c.fingerprint):
        return original.run.id
    job = tx.job(*c.job)
    if job is None or job.stop:
        raise ConflictError(f'job "{c.job[1]}" was stopped before the run was recorded')
    previous = runs.retryable(tx, c.retry_of) if c.retry_of else None
    run_limits.check_room(tx, c.job, job.run_policy, c.size)
    run_files.check_inputs(tx, job.namespace, c.inputs)
    run = Run(
        id=c.run_id,
        namespace=job.namespace,
        job_id=job.id,
        run_job_id="",
        attempt=previous.run.attempt + 1 if previous else 1,
        retry_of=c.retry_of,
        priority=c.priority,
        meta=c.request.meta or {},
        inputs=c.inputs,
        submit_time=tx.now_ns,
        counts={c.group: 1},
        create_index=tx.index,
        modify_index=tx.index,
    )
    row = StoredRun(
        run=run,
        job_create_index=job.create_index,
        job_version=job.version,
        request=c.request,
        idempotency_key=c.idempotency_key,
        fingerprint=c.fingerprint,
        size=c.size,
        warm=c.warm,
        hold=run_holds.first_hold(tx, c.job, c.request),
    )
    start(tx, row)
    return run.id


def apply_workers_report(tx: Transaction, c: WorkersReport) -> None:
    report(tx, c.node_id, c.updates)


def apply_warm_queue_advance(tx: Transaction, c: WarmQueueAdvance) -> None:
    for alloc_id in tx.rows(WORKERS).members("job", c.job):
        if runs.is_worker_lost(tx, alloc_id):
            remove_worker(tx, alloc_id)
    for run_id, execution in c.resumed.items():
        resume(tx, run_id, execution)
    assign(tx, c.job)


STATE = StateModule(
    tables=(WORKERS,),
    handlers=(
        apply_warm_run_start,
        apply_workers_report,
        apply_warm_queue_advance,
    ),
    hooks=Hooks(on_jobless_cancel=(cancel,), on_jobless_release=(assign,)),
)
