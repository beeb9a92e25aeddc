"""Decide whether a job's parent limits how many of its runs execute concurrently. Pure."""

from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import OTHER_COMMAND_KEY, is_converted

EXCLUSIVE_RUNS_FORMAT = 16


def is_run(child: Job) -> bool:
    """Whether a child job does its parent's work. A one-off command with a command of its own does not."""
    return OTHER_COMMAND_KEY not in (child.meta or ())


def forbids_overlap(child: Job, parent: Job | None) -> bool:
    """Whether the child belongs to a schedule with `prohibit_overlap`."""
    periodic = parent.periodic if parent else None
    return periodic is not None and periodic.prohibit_overlap and is_run(child)


def queues_forced_runs(child: Job, parent: Job | None) -> bool:
    """Whether even a forced launch or a retry waits for the run before it. Job files overlap then, as in Nomad."""
    return forbids_overlap(child, parent) and is_converted(child.meta)
