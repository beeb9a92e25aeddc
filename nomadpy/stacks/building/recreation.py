"""Replace the containers of unchanged services, for `up -force-recreate`. Pure.

A mark in the tasks' metadata makes this an ordinary update, with its health checks and data guards. Later deployments keep
the mark, because dropping it would replace the containers again.
"""

from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import Stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import RECREATED_KEY
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.requests import tasks_of
from nomadpy.stacks.selection import selected_jobs


def mark_recreated(stack: Stack, state: StackState, sources: Sources) -> None:
    """Give the tasks to recreate a new mark, and the others their deployed one. Raises CliError."""
    requested = _requested_jobs(stack, sources)
    for job in stack.jobs:
        if job.id not in state.jobs:
            continue
        deployed = view(Job, state.jobs[job.id])
        marks = {
            (group.name, task.name): (task.meta or {}).get(RECREATED_KEY)
            for group, task in job_tasks(deployed)
        }
        # Every run of a scheduled or parameterized job already gets new containers.
        if job.id in requested and not (deployed.periodic or deployed.parameterized_job):
            marks = dict.fromkeys(marks, str(deployed.version + 1))
        for group, task in tasks_of(job.job):
            if mark := marks.get((group["Name"], task["Name"])):
                task["Meta"] = {**(task.get("Meta") or {}), RECREATED_KEY: mark}


def _requested_jobs(stack: Stack, sources: Sources) -> set[str]:
    """As in Compose, the dependencies of named services are not recreated."""
    if not sources.force_recreate:
        return set()
    if sources.services:
        return selected_jobs(stack, list(sources.services), with_dependencies=False)
    return {job.id for job in stack.jobs}
