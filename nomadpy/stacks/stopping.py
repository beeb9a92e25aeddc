"""Let a stack's work finish: wait for its migrations, and stop its jobs in reverse dependency order."""

from collections.abc import Collection, Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.jobs import deregister, job_document
from nomadpy.api_client.views import views
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.job_owner import pool_job_id
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.request_grace import before_signal_ns
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.releases.monitoring import watch_job
from nomadpy.stacks.selection import dependencies, waits_of

STOP_TIMEOUT_S = 60
_QUIET_NS = 5 * SECOND


def stop_order(jobs: Sequence[Job]) -> list[list[Job]]:
    """Return the jobs in batches, each of which no later job depends on. A cycle stops together.

    A job's workers follow it in the same batch, because they cannot be stopped before it.
    """
    batches = []
    remaining = sorted(jobs, key=runs_workers)
    while remaining:
        needed = {(job.namespace, other) for job in remaining for other in dependencies(job)}
        needed |= {(namespace, pool_job_id(job_id)) for namespace, job_id in needed}
        batch = [job for job in remaining if (job.namespace, job.id) not in needed] or remaining
        batches.append(batch)
        remaining = [job for job in remaining if job not in batch]
    return batches


def stop_in_order(client: Client, stubs: Sequence[Job | JobListStub]) -> list[str]:
    """Stop jobs and wait for their tasks. Returns the IDs of those that outlast their grace period. Raises CliError."""
    documents = (
        job_document(client, stub.id, stub.namespace, optional=True)
        or {"ID": stub.id, "Namespace": stub.namespace}
        for stub in stubs
    )
    unfinished = []
    for batch in stop_order(views(Job, documents)):
        for job in batch:
            deregister(client, job.id, job.namespace)
        start_ns = SystemClock.now_ns()
        unfinished += [job.id for job in batch if not _has_stopped(client, job, start_ns)]
    return unfinished


def _has_stopped(client: Client, job: Job, start_ns: int) -> bool:
    # Sidecars stop after the main task.
    grace_ns = sum(
        before_signal_ns(group) + task.shutdown_delay + task.kill_timeout
        for group, task in job_tasks(job)
    )
    is_reported = False
    for allocs in watch_job(client, AllocationListStub, job, "allocations"):
        statuses = {alloc.client_status for alloc in allocs}
        if not statuses & {"pending", "running"}:
            return "unknown" not in statuses
        elapsed_ns = SystemClock.now_ns() - start_ns
        if elapsed_ns > grace_ns + STOP_TIMEOUT_S * SECOND:
            break
        if elapsed_ns > _QUIET_NS and not is_reported:
            is_reported = True
            client.report(one_line(f'Waiting for job "{job.id}" to stop'))
    client.warn(one_line(f'The tasks of job "{job.id}" are still stopping.'))
    return False


def await_migrations(
    client: Client, lock: DeployLock, jobs: Sequence[Job], changed: Collection[str]
) -> None:
    """Wait for the running jobs that others need to complete, if they or their dependencies are about to change.

    The command that started one may have been detached or killed, so its lock does not cover them. Raises CliError.
    """
    awaited = {wait.job for job in jobs for wait in waits_of(job) if wait.condition == "complete"}
    for job in jobs if lock.waits else ():
        if job.id not in awaited or {job.id, *dependencies(job)}.isdisjoint(changed):
            continue
        first = None
        for allocs in watch_job(client, AllocationListStub, job, "allocations"):
            attempts = {
                (alloc.id, name, task.restarts)
                for alloc in allocs
                if alloc.client_status in ("pending", "running")
                for name, task in (alloc.task_states or {}).items()
                if task.state == "running"
            }
            # Only the current attempt counts, so that a crash loop does not block its own fix.
            first = first or attempts
            if not first & attempts:
                break
            lock.pause(one_line(f'Job "{job.id}" of an earlier deployment is still running.'))
