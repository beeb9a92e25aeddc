"""The task event with which a client reports changed inputs of a template that has `change_mode = "deploy"`."""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task

KIND = "Template Inputs Changed"
VERSION = "job_version"
"""The event detail that holds the job version at the time of the change."""
MODE = "deploy"


def deploys_inputs(job: Job) -> bool:
    """Whether the job has a template or a secret block whose changes are deployed."""
    return any(is_deployed(task) for group in job.task_groups or [] for task in group.tasks or [])


def is_deployed(task: Task) -> bool:
    """Whether a change to one of the task's templates or secret blocks starts a deployment."""
    return any(template.change_mode == MODE for template in task.templates or []) or any(
        secret.change_mode == MODE for secret in task.secrets or []
    )


def outdated_since(alloc: Allocation) -> int | None:
    """Return the job version at which a task's inputs last changed, or None if no task is outdated.

    A task that has started since the change is up to date.
    """
    times: list[int] = []
    for state in (alloc.task_states or {}).values():
        for event in reversed(state.events or []):
            if event.type == "Started":
                break
            if event.type == KIND:
                version = (event.details or {}).get(VERSION, "")
                times += [int(version)] if version.isdecimal() else []
                break
    return max(times, default=None)
