"""Determine what owns a job: a stack, a database or a worker pool.

The owner is derived from the meta keys and IDs that users see. Storing it in a field would change every job's digest, and
so restart its containers.
"""

from enum import StrEnum
from typing import NamedTuple

from nomadpy.models.jobs.job import DATABASE_META, Job, JobListStub
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.jobs.workers import JOB_SUFFIX, runs_workers


class OwnerKind(StrEnum):
    """The kinds of objects that create and manage jobs."""

    STACK = "stack"
    DATABASE = "database"
    WORKER_POOL = "worker pool"


class JobOwner(NamedTuple):
    """An object in the job's namespace."""

    kind: OwnerKind
    id: str
    """A stack's name, a database's ID, or the ID of the job that has the pool's `workers` block."""


def job_owner(job: Job) -> JobOwner | None:
    """Return a job's direct owner, or None if its user manages it. A pool's own job can belong to a stack."""
    if runs_workers(job):
        return JobOwner(OwnerKind.WORKER_POOL, job.parent_id)
    if (database_id := owning_database(job)) is not None:
        return JobOwner(OwnerKind.DATABASE, database_id)
    if (stack := owning_stack(job)) is not None:
        return JobOwner(OwnerKind.STACK, stack)
    return None


def owning_stack(job: Job | JobListStub | None) -> str | None:
    """Return the name of the stack that a job belongs to, directly or as a member's run or worker pool."""
    return job.meta.get(STACK_KEY) if job is not None and job.meta else None


def owning_database(job: Job | JobListStub | None) -> str | None:
    """Return the ID of the database that a job belongs to, directly or as a child of its job."""
    return job.meta.get(DATABASE_META) if job is not None and job.meta else None


def owner_keys(job: Job) -> frozenset[str | tuple[str, str]]:
    """Return the keys of the jobs table's owner index: each owner's meta key, alone and with its value."""
    if not job.meta:
        return frozenset()
    marks = [(key, job.meta[key]) for key in (STACK_KEY, DATABASE_META) if key in job.meta]
    return frozenset((*marks, *(key for key, _ in marks)))


def pool_job_id(job_id: str) -> str:
    """Return the ID of the job that runs this job's warm workers, if it has any."""
    return job_id + JOB_SUFFIX
