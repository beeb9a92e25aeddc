"""Recognize a stack's migrations, which are the jobs that its other jobs need to complete, and skip them. Pure."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.dependencies import COMPLETE
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Dependency, Job


def local_waits(job: Job) -> list[Dependency]:
    """Return a job's dependencies on the other jobs in its namespace."""
    lists = (job.depends_on, *(group.depends_on for group in job.task_groups or ()))
    return [
        wait
        for waits in lists
        for wait in waits or ()
        if wait.namespace in ("", job.namespace) and wait.job not in ("", job.id)
    ]


def migrations_of(job: Job) -> list[str]:
    """Return the other jobs in its namespace that a job needs to complete."""
    return [wait.job for wait in local_waits(job) if wait.condition == COMPLETE]


def without_instances(job: Job) -> Job:
    """Scale a migration to zero, which satisfies the jobs that wait for it."""
    groups = [replace(group, count=0) for group in job.task_groups or ()]
    return replace(job, task_groups=groups, stop=False)


def without_old_migration(earlier: Job, dependents: Iterable[Job]) -> tuple[Job, list[str]]:
    """Return the job that a revert to this version registers, with a warning if that skips a stack's migration.

    An old migration that makes the schema match its code would drop the newer columns, along with their data.
    """
    stack = owning_stack(earlier)
    is_migration = any(
        (job.namespace, owning_stack(job)) == (earlier.namespace, stack)
        and earlier.id in migrations_of(job)
        for job in (dependents if stack and not is_parent(earlier) else ())
    )
    if not is_migration:
        return earlier, []
    warning = (
        f'"{earlier.id}" is a migration, so its old version does not run, and the schema stays as it is. '
        "To run it, scale the job to 1"
    )
    return without_instances(earlier), [warning]
