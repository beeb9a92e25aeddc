"""Find a stack's jobs, and read their structure."""

from nomadpy.api_client.client import Client, Read
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.views import view, views
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job, JobListStub, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.stacks.requests import Row, tasks_of


def job_tasks(job: Job | Row) -> list[tuple[TaskGroup, Task]]:
    """Return each task of a job with its group."""
    groups = view(Job, job).task_groups or ()
    return [(group, task) for group in groups for task in group.tasks or ()]


def jobs_read(namespace: str, selection: str | None) -> Read:
    """Return the request of `listed_jobs`, for `Client.read_ahead`."""
    query = {"meta": True, "namespace": namespace, "filter": selection}
    return Read("/v1/jobs", {name: value for name, value in query.items() if value})


def listed_jobs(client: Client, namespace: str = "", selection: str | None = None) -> list[Row]:
    """Return the jobs in a namespace, including their metadata. `selection` is one of `job_filters`."""
    read = jobs_read(namespace, selection)
    return client.get(read.path, read.query, doing="listing jobs") or []


def stack_name(job: Job | JobListStub | Row) -> str:
    """Return a job's stack name, or ""."""
    stub = JobListStub(meta=job.get("Meta")) if isinstance(job, dict) else job
    return owning_stack(stub) or ""


def task_names(job: Job | Row) -> set[str]:
    """Return the names of a job's tasks, which in Compose are its services."""
    if isinstance(job, dict):
        # Decoding a job that has not been canonicalized is slow.
        return {task.get("Name") or "" for _, task in tasks_of(job)}
    return {task.name for _, task in job_tasks(job)}


def stack_jobs(client: Client, name: str, namespace: str = "") -> list[JobListStub]:
    """Return a stack's jobs, including their children."""
    jobs = listed_jobs(client, namespace, job_filters.in_stack(name))
    return views(JobListStub, (job for job in jobs if stack_name(job) == name))
