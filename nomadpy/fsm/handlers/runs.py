"""Apply commands for runs."""

from __future__ import annotations

from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models.jobs.run import QUEUED
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import RUN_BLOBS, RUNS
from nomadpy.state.tables import alerts, jobs, run_limits, run_notices, runs


def apply_run_start(tx: Transaction, c: commands.RunStart) -> object:
    # The leader has made these checks, but concurrent requests could not see each other.
    owner = (c.job.namespace, c.job.parent_id)
    if original := runs.with_key(tx, owner, c.idempotency_key, c.fingerprint):
        return original.run.id
    previous = runs.retryable(tx, c.retry_of) if c.retry_of else None
    run_limits.check_queue(tx, c.job, c.size)
    for file in c.job.run_inputs or ():
        if file.size and tx.rows(RUN_BLOBS).get((c.job.namespace, file.digest)) is None:
            raise ConflictError(
                f"the input {file.name!r} is no longer stored; start a new run with it"
            )
    job = jobs.register(tx, c.job, evaluation=c.evaluation, enforce_index=0)
    row = replace(
        runs.opened(tx, job, c.request, previous),
        idempotency_key=c.idempotency_key,
        fingerprint=c.fingerprint,
        size=c.size,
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
    for row in filter(None, map(tx.rows(RUNS).get, c.run_ids)):
        run = row.run
        if run.finished or (c.only_queued and run.state != QUEUED):
            continue
        canceled += 1
        if c.missed_start:
            tx.put(RUNS, run.id, replace(row, missed_start=True))
        if tx.job(run.namespace, run.run_job_id) is not None:
            evaluation = c.evaluations.get(run.id)
            jobs.deregister(tx, run.namespace, run.run_job_id, purge=False, evaluation=evaluation)
    return canceled


def apply_runs_delete(tx: Transaction, c: commands.RunsDelete) -> None:
    run_limits.advance_clock(tx, c.clock_ns)
    run_limits.delete(tx, c.run_ids)


def apply_run_notices_sent(tx: Transaction, c: commands.RunNoticesSent) -> None:
    run_notices.record_attempts(tx, c.delivered, c.failed)
    alerts.record_delivery(tx, c.channel, {}, c.error)
