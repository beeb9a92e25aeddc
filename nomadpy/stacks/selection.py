"""Reduce a stack to some of its services. Pure."""

from collections.abc import Collection, Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JOB_FILE_KEY, PRE_START_KEY, Stack
from nomadpy.importers.model import slug
from nomadpy.models.jobs.job import Dependency, Job
from nomadpy.stacks.deployed import volume_sources
from nomadpy.stacks.jobs import task_names
from nomadpy.stacks.requests import Row


def job_of_service(jobs: Sequence[Job | Row], name: str) -> str:
    """Return the ID of the job that runs a service, or that has this ID. Raises CliError."""
    services = {service: job.id for job in views(Job, jobs) for service in _services(job)}
    job_id = services.get(slug(name), name)
    if job_id not in services.values():
        raise CliError(f'No service "{name}". The services are: {", ".join(sorted(services))}.')
    return job_id


def dependencies(job: Job | Row) -> list[str]:
    """Return the IDs of the other jobs that a job waits for."""
    job = view(Job, job)
    return [wait.job for wait in waits_of(job) if wait.job and wait.job != job.id]


def waits_of(job: Job) -> list[Dependency]:
    """Return what a job and its groups wait for."""
    lists = (job.depends_on, *(group.depends_on for group in job.task_groups or ()))
    return [wait for waits in lists for wait in waits or ()]


def is_pre_start(job: Job | Row) -> bool:
    """Return whether a job is a `pre_start` step of a Compose service."""
    return any(PRE_START_KEY in (group.meta or {}) for group in view(Job, job).task_groups or ())


def selected_jobs(stack: Stack, services: list[str], *, with_dependencies: bool) -> set[str]:
    """Return the IDs of the services' jobs, which include their `pre_start` steps. Raises CliError."""
    jobs = {job.id: job.job for job in stack.jobs}
    pending = [job_of_service(list(jobs.values()), name) for name in services]
    selected: set[str] = set()
    while pending:
        if (job_id := pending.pop()) in jobs and job_id not in selected:
            selected.add(job_id)
            pending += [
                other
                for other in dependencies(jobs[job_id])
                if with_dependencies or (other in jobs and is_pre_start(jobs[other]))
            ]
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


def _services(job: Job) -> set[str]:
    return {job.id} if JOB_FILE_KEY in (job.meta or {}) else task_names(job)
