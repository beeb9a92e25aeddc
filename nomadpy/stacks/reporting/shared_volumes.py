"""Tell a plan's reader when two versions of a service will write to the same volume. Pure."""

from collections.abc import Iterator

from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.shared_mounts import SHARED_KEY
from nomadpy.stacks.jobs import job_tasks


def overlap_notes(job: Job) -> Iterator[str]:
    """Yield a line for each task whose versions overlap on shared volumes."""
    for group, task in job_tasks(job):
        paths = (task.meta or {}).get(SHARED_KEY)
        if paths and group.update and group.update.canary:
            yield f"old and new versions overlap, because its volumes allow several writers: {paths.replace(':', ', ')}"
