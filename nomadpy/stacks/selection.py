"""Reduce a stack to some of its services. Pure."""

from __future__ import annotations

from collections.abc import Collection

from nomadpy.api_client.errors import CliError
from nomadpy.importers.jobs.stack import JOB_FILE_KEY, Stack
from nomadpy.importers.model import slug
from nomadpy.stacks.deployed import volume_sources
from nomadpy.stacks.requests import Row, tasks_of

__all__: list[str] = []


def job_of_service(jobs: list[Row], name: str) -> str:
    """Return the ID of the job that runs a service, or that has this ID. Raises CliError."""
    services = {service: str(job["ID"]) for job in jobs for service in _services(job)}
    job_id = services.get(slug(name), name)
    if job_id not in services.values():
        raise CliError(f'No service "{name}". The services are: {", ".join(sorted(services))}.')
    return job_id


def dependencies(job: Row) -> list[str]:
    """Return the IDs of the other jobs that a job waits for."""
    holders = (job, *(job.get("TaskGroups") or ()))
    waits = (wait.get("Job") for holder in holders for wait in holder.get("DependsOn") or ())
    return [job_id for job_id in waits if job_id and job_id != job["ID"]]


def selected_jobs(stack: Stack, services: list[str], *, with_dependencies: bool) -> set[str]:
    """Return the IDs of the services' jobs. Raises CliError."""
    jobs = {job.id: job.job for job in stack.jobs}
    pending = [job_of_service(list(jobs.values()), name) for name in services]
    selected: set[str] = set()
    while pending:
        if (job_id := pending.pop()) in jobs and job_id not in selected:
            selected.add(job_id)
            pending += dependencies(jobs[job_id]) if with_dependencies else []
    return selected


def only(stack: Stack, job_ids: Collection[str]) -> Stack:
    """Return the part of a stack that these jobs need."""
    jobs = [job for job in stack.jobs if job.id in job_ids]
    used = {source for job in jobs for source in volume_sources(job.job)}
    # Existing volumes stay in their sets, because they decide the node of the new ones.
    kept = used | (stack.storage.deployed.volumes if stack.storage else set())
    volumes = [
        group._replace(
            names=frozenset(name for name in group.names if name.partition("[")[0] in kept)
        )
        for group in stack.volumes
    ]
    variables = [variable for variable in stack.variables if variable.job in job_ids]
    return stack._replace(jobs=jobs, variables=variables, volumes=volumes)


def _services(job: Row) -> list[str]:
    if JOB_FILE_KEY in (job.get("Meta") or {}):
        return [job["ID"]]
    return [task["Name"] for _, task in tasks_of(job)]
