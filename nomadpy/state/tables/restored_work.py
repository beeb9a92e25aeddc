"""Keep a restore from repeating batch work.

A restore does not undo what a run did. So a run that has finished since the snapshot keeps its result, and schedules keep their
launch times. If the running cluster does not know what became of a run, as on new hosts, the run is canceled, and the operator
decides whether to retry it.
"""

from msgspec.structs import replace

from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.terminal_status import client_terminal, terminal
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import CANCELED, HELD_BY_RESTORE, Run, StoredRun
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import periodic, runs
from nomadpy.state.tables.restore_mode import STOPPED_BY_RESTORE

SINCE_FORMAT = 16


def keep_progress(before: Snapshot, restored: Snapshot, now_ns: int) -> Snapshot:
    """Return `restored` without the work that `before` has finished, or cannot account for."""
    if before.log_format() < SINCE_FORMAT:
        return restored
    unfinished = [row for row in values(restored.rows(schema.RUNS)) if not row.run.finished]
    unfinished.sort(key=lambda row: (row.run.create_index, row.run.id))
    known: list[StoredRun] = []
    held: list[StoredRun] = []
    for row in unfinished:
        current = before.run(row.run.id)
        if current is None:
            held += [row] if _is_idle(restored, row) else []
        elif _has_started_since(before, restored, current):
            held.append(row)
        else:
            known.append(current)
    store = StateStore(restored.schema)
    unsettled = Snapshot(
        restored.index - 1, restored.tables, restored.table_indexes, restored.schema
    )
    store.replace(unsettled)
    with store.transaction(restored.index, now_ns) as tx:
        for key in restored.rows(schema.JOBS).members("periodic", True):
            periodic.note(tx, key, before.last_launch(*key) or now_ns)
        for current in known:
            _copy_progress(tx, before, current)
        for row in held:
            _stop(tx, row.run)
    # Ending a job has derived a result for its run, which a second transaction at the same index replaces.
    store.replace(unsettled.with_tables(store.snapshot().tables))
    with store.transaction(restored.index, now_ns) as tx:
        for current in known:
            if current.run.finished:
                _copy_result(tx, before, current)
        for row in held:
            _record_hold(tx, row)
    return store.snapshot()


def held_runs(state: Snapshot, since_index: int) -> list[Run]:
    """Return the runs that a restore after this index has canceled."""
    rows = values(state.rows(schema.RUNS))
    held = (row.run for row in rows if row.run.reason == HELD_BY_RESTORE)
    return [run for run in held if run.modify_index > since_index]


def interrupted_runs(state: Snapshot) -> list[Run]:
    """Return the runs that a restore of this state onto new hosts cancels."""
    unfinished = (row.run for row in values(state.rows(schema.RUNS)) if not row.run.finished)
    return [
        run
        for run in unfinished
        if not ((job := state.job(run.namespace, run.run_job_id)) and _may_be_a_worker(job))
    ]


def _is_idle(state: Snapshot, row: StoredRun) -> bool:
    """Whether the run would start afresh. Otherwise, its node reports what has become of it."""
    run = row.run
    if row.warm is not None:
        return not row.warm.worker or runs.is_worker_lost(state, row.warm.worker)
    job = state.job(run.namespace, run.run_job_id)
    if job is None or job.stop or _may_be_a_worker(job):
        return False
    return all(map(terminal, state.allocs_by_job(job.namespace, job.id)))


def _has_started_since(before: Snapshot, restored: Snapshot, current: StoredRun) -> bool:
    """Whether the run is executing where the snapshot does not expect it, so that the restore interrupts it."""
    run = current.run
    if run.finished:
        return False
    if current.warm is not None:
        saved = restored.rows(schema.RUNS).get(run.id)
        return bool(current.warm.worker and saved and saved.warm and not saved.warm.worker)
    job = restored.job(run.namespace, run.run_job_id)
    if job is None or _may_be_a_worker(job):
        return False
    allocs = before.allocs_by_job(job.namespace, job.id)
    return any(not terminal(alloc) and restored.alloc(alloc.id) is None for alloc in allocs)


def _may_be_a_worker(job: Job) -> bool:
    groups = job.task_groups or ()
    return not job.parent_id and any(g.on_interruption == interruptions.RECOVER for g in groups)


def _copy_progress(tx: Transaction, before: Snapshot, current: StoredRun) -> None:
    """Copy the allocations that have ended. If the whole run has, end its job too."""
    run = current.run
    key = (run.namespace, run.run_job_id)
    if (job := tx.job(*key)) is None:
        return
    latest = before.job(*key)
    is_same = latest is not None and latest.job_modify_index == job.job_modify_index
    for alloc in before.allocs_by_job(*key) if is_same else ():
        if client_terminal(alloc):
            tx.put(schema.ALLOCS, alloc.id, replace(alloc, alloc_modify_index=tx.index))
            if result := before.rows(schema.ALLOC_RESULTS).get(alloc.id):
                tx.put(schema.ALLOC_RESULTS, alloc.id, result)
    if not run.finished:
        return
    if latest is not None and is_same and latest.status == "dead":
        _end_scheduling(tx, key)
    else:
        _stop(tx, run)


def _stop(tx: Transaction, run: Run) -> None:
    key = (run.namespace, run.run_job_id)
    if (job := tx.job(*key)) is None:
        return
    # This description keeps a job from garbage collection. A child needs none, because a retry creates another.
    description = "" if job.parent_id else STOPPED_BY_RESTORE
    tx.put(schema.JOBS, key, replace(job, stop=True, status_description=description))
    _end_scheduling(tx, key)


def _end_scheduling(tx: Transaction, key: schema.JobKey) -> None:
    """Cancel the job's evaluations, and end the allocations that the snapshot shows as live."""
    for row in list(tx.evals_by_job(*key)):
        if row.status in ("pending", "blocked"):
            tx.put(schema.EVALS, row.id, replace(row, status="canceled", modify_index=tx.index))
    for alloc in list(tx.allocs_by_job(*key)):
        if not client_terminal(alloc):
            ended = replace(
                alloc,
                desired_status="stop",
                client_status="complete",
                modify_index=tx.index,
                alloc_modify_index=tx.index,
            )
            tx.put(schema.ALLOCS, alloc.id, ended)


def _copy_result(tx: Transaction, before: Snapshot, current: StoredRun) -> None:
    run = current.run
    tx.put(schema.RUNS, run.id, current)
    if notice := before.rows(schema.RUN_NOTICES).get(run.id):
        tx.put(schema.RUN_NOTICES, run.id, notice)
    else:
        tx.delete(schema.RUN_NOTICES, run.id)
    for file in (file for instance in run.instances for file in instance.files):
        key = (run.namespace, file.digest)
        if blob := before.rows(schema.RUN_BLOBS).get(key):
            tx.put(schema.RUN_BLOBS, key, blob)


def _record_hold(tx: Transaction, saved: StoredRun) -> None:
    row = tx.rows(schema.RUNS).get(saved.run.id) or saved
    failed = row.run.failed_indexes if row.run.finished else {name: [0] for name in row.run.counts}
    result = replace(
        row.run, state=CANCELED, finished=True, reason=HELD_BY_RESTORE, failed_indexes=failed
    )
    job = tx.job(result.namespace, result.run_job_id or result.job_id)
    policy = job.run_policy if job else None
    tx.delete(schema.RUN_NOTICES, result.id)
    tx.put(schema.RUNS, result.id, runs.concluded(tx, replace(saved, warm=None), result, policy))
