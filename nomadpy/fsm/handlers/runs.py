"""Apply commands for runs."""

from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models.jobs.run import QUEUED
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import RUNS
from nomadpy.state.tables import jobs, run_archive, run_files, run_holds, run_limits, runs


def apply_run_start(tx: Transaction, c: commands.RunStart) -> object:
    # The leader has made these checks, but concurrent requests could not see each other.
    owner = (c.job.namespace, c.job.parent_id)
    if original := runs.with_key(tx, owner, c.idempotency_key, c.fingerprint):
        return original.run.id
    previous = runs.retryable(tx, c.retry_of) if c.retry_of else None
    run_limits.check_queue(tx, c.job, c.size)
    run_files.check_inputs(tx, c.job.namespace, c.job.run_inputs or ())
    job = jobs.register(tx, c.job, evaluation=c.evaluation, enforce_index=0)
    # Only the runs API sets a fingerprint.
    row = runs.opened(tx, job, c.request, previous, interpolates=not c.fingerprint)
    row = replace(
        row,
        idempotency_key=c.idempotency_key or row.idempotency_key,
        fingerprint=c.fingerprint,
        size=c.size,
        hold=run_holds.first_hold(tx, owner, c.request),
    )
    tx.put(RUNS, row.run.id, row)
    return row.run.id


def apply_run_cancel(tx: Transaction, c: commands.RunCancel) -> None:
    row = tx.rows(RUNS).get(c.run_id)
    if row is not None and not row.run.finished:
        run = row.run
        jobs.deregister(tx, run.namespace, run.run_job_id, purge=False, evaluation=c.evaluation)


def apply_runs_cancel(tx: Transaction, c: commands.RunsCancel) -> object:
    canceled = 0
    for run_id in c.run_ids:
        row = tx.rows(RUNS).get(run_id)
        if row is None or row.run.finished or (c.only_queued and row.run.state != QUEUED):
            continue
        canceled += 1
        run = row.run
        if c.missed_start:
            row = replace(row, missed_start=True)
            tx.put(RUNS, run_id, row)
        if row.warm is not None:
            for hook in tx.schema.hooks.on_jobless_cancel:
                hook(tx, row)
        elif tx.job(run.namespace, run.run_job_id) is not None:
            evaluation = c.evaluations.get(run.id)
            jobs.deregister(tx, run.namespace, run.run_job_id, purge=False, evaluation=evaluation)
    return canceled


def apply_runs_release(tx: Transaction, c: commands.RunsRelease) -> None:
    run_holds.release(tx, c.run_ids, c.hold)


def apply_runs_delete(tx: Transaction, c: commands.RunsDelete) -> None:
    run_limits.advance_clock(tx, c.clock_ns)
    run_limits.delete(tx, c.run_ids)
    run_archive.delete_runs(tx, c.run_ids)


def apply_runs_archive(tx: Transaction, c: commands.RunsArchive) -> None:
    run_archive.add(tx, c.segments, c.oversized)


def apply_run_segment_compact(tx: Transaction, c: commands.RunSegmentCompact) -> None:
    run_archive.compact(tx, c.number, c.erased, c.data)


def apply_run_segments_delete(tx: Transaction, c: commands.RunSegmentsDelete) -> None:
    run_archive.delete_segments(tx, c.numbers)
