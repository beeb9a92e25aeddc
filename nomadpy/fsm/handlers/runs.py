"""Apply commands for runs."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models.jobs.run import QUEUED, Run, StoredRun
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import RUN_BLOBS, RUNS, WORKERS
from nomadpy.state.tables import alerts, jobs, run_archive, run_limits, run_notices, runs, warm_runs


def apply_run_start(tx: Transaction, c: commands.RunStart) -> object:
    # The leader has made these checks, but concurrent requests could not see each other.
    owner = (c.job.namespace, c.job.parent_id)
    if original := runs.with_key(tx, owner, c.idempotency_key, c.fingerprint):
        return original.run.id
    previous = runs.retryable(tx, c.retry_of) if c.retry_of else None
    run_limits.check_queue(tx, c.job, c.size)
    _check_inputs(tx, c.job.namespace, c.job.run_inputs or ())
    job = jobs.register(tx, c.job, evaluation=c.evaluation, enforce_index=0)
    # Only the runs API sets a fingerprint.
    row = runs.opened(tx, job, c.request, previous, interpolates=not c.fingerprint)
    row = replace(
        row,
        idempotency_key=c.idempotency_key or row.idempotency_key,
        fingerprint=c.fingerprint,
        size=c.size,
    )
    tx.put(RUNS, row.run.id, row)
    return row.run.id


def _check_inputs(tx: Transaction, namespace: str, inputs: Iterable[RunFile]) -> None:
    for file in inputs:
        if file.size and tx.rows(RUN_BLOBS).get((namespace, file.digest)) is None:
            raise ConflictError(
                f"the input {file.name!r} is no longer stored; start a new run with it"
            )


def apply_warm_run_start(tx: Transaction, c: commands.WarmRunStart) -> object:
    if original := runs.with_key(tx, c.job, c.idempotency_key, c.fingerprint):
        return original.run.id
    job = tx.job(*c.job)
    if job is None or job.stop:
        raise ConflictError(f'job "{c.job[1]}" was stopped before the run was recorded')
    previous = runs.retryable(tx, c.retry_of) if c.retry_of else None
    run_limits.check_room(tx, c.job, job.run_policy, c.size)
    _check_inputs(tx, job.namespace, c.inputs)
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
    )
    warm_runs.start(tx, row)
    return run.id


def apply_workers_report(tx: Transaction, c: commands.WorkersReport) -> None:
    warm_runs.report(tx, c.node_id, c.updates)


def apply_warm_queue_advance(tx: Transaction, c: commands.WarmQueueAdvance) -> None:
    for alloc_id in tx.rows(WORKERS).members("job", c.job):
        if warm_runs.is_lost(tx, alloc_id):
            warm_runs.remove_worker(tx, alloc_id)
    for run_id, execution in c.resumed.items():
        warm_runs.resume(tx, run_id, execution)
    warm_runs.assign(tx, c.job)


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
            warm_runs.cancel(tx, row)
        elif tx.job(run.namespace, run.run_job_id) is not None:
            evaluation = c.evaluations.get(run.id)
            jobs.deregister(tx, run.namespace, run.run_job_id, purge=False, evaluation=evaluation)
    return canceled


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


def apply_run_notices_sent(tx: Transaction, c: commands.RunNoticesSent) -> None:
    run_notices.record_attempts(tx, c.delivered, c.failed)
    alerts.record_delivery(tx, c.channel, {}, c.error)
