"""Keep a run out of its job's queue until its start time, and until the job's rate limit allows it.

The leader decides when a hold ends (server/workloads/runs/start_times.py).
"""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.models.jobs.run import HOLDS_FORMAT, Hold, RunRequest
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RUNS, JobKey
from nomadpy.state.tables import child_queue


def first_hold(tx: Transaction, job: JobKey, request: RunRequest | None) -> Hold:
    """Return what a new run waits for."""
    if request is not None and (request.not_before or 0) > tx.now_ns:
        return "time" if tx.log_format() >= HOLDS_FORMAT else ""
    return "rate" if max_rate(tx, job) else ""


def max_rate(reads: Reads, job: JobKey) -> float:
    """Return how many of a job's runs can start per second, or 0 without a limit."""
    parent = reads.job(*job)
    return parent.run_policy.max_rate if parent and parent.run_policy else 0


def held(reads: Reads, job: JobKey) -> int:
    """Return how many of a job's runs are held."""
    rows = reads.rows(RUNS)
    return rows.count("held", (*job, "time")) + rows.count("held", (*job, "rate"))


def release(tx: Transaction, run_ids: Iterable[str], hold: Hold) -> None:
    """End one kind of hold. A run whose time has come is still subject to its job's rate limit."""
    jobless: dict[JobKey, None] = {}
    children: list[JobKey] = []
    for row in filter(None, map(tx.rows(RUNS).get, run_ids)):
        if row.hold != hold:
            continue
        run = replace(row.run, modify_index=tx.index)
        job = (run.namespace, run.job_id)
        if hold == "time" and max_rate(tx, job):
            tx.put(RUNS, run.id, replace(row, run=run, hold="rate"))
            continue
        tx.put(RUNS, run.id, replace(row, run=run, hold=""))
        if run.run_job_id:
            children.append((run.namespace, run.run_job_id))
        else:
            jobless[job] = None
    child_queue.release(tx, children)
    for job in jobless:
        for hook in tx.schema.hooks.on_jobless_release:
            hook(tx, job)
