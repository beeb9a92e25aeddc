"""Constraints and affinities that place a job with, or away from, other jobs in its namespace."""

from nomadpy.models.jobs.constraint import Affinity, Constraint
from nomadpy.models.jobs.job import Job, TaskGroup

WITH_JOB = "with_job"
WITHOUT_JOB = "without_job"
OPERATORS = (WITH_JOB, WITHOUT_JOB)
MAX_NAMED_JOBS = 100


def named_jobs(rule: Constraint | Affinity) -> list[str]:
    """Return the IDs in a rule's value, which are separated by commas."""
    return [name.strip() for name in rule.r_target.split(",")]


def shared_attribute(rule: Constraint | Affinity) -> str:
    """Return the node attribute whose value makes two allocations neighbors."""
    return rule.l_target or "${node.unique.id}"


def name_in_rules(job: Job) -> str:
    """Return the ID by which rules refer to a job. Runs and warm workers go by their parent's."""
    return job.parent_id or job.id


def neighbor_constraints(job: Job, group: TaskGroup) -> list[Constraint]:
    """Return the constraints on other jobs that apply to a group."""
    rules = (*(job.constraints or ()), *(group.constraints or ()))
    return [rule for rule in rules if rule.operand in OPERATORS]


def constrained_jobs(job: Job) -> frozenset[tuple[str, str]]:
    """Return the keys of the jobs that a job's constraints name. If there are any, include its own."""
    if job.parent_id or job.stop:
        return frozenset()
    names = [
        name
        for group in job.task_groups or ()
        for rule in neighbor_constraints(job, group)
        for name in named_jobs(rule)
    ]
    return frozenset((job.namespace, name) for name in (*names, job.id)) if names else frozenset()
