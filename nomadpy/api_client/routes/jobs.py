"""The routes of jobs."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view, views
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import JobListStub


def job_stubs(
    client: Client, namespace: str | None = None, selection: str | None = None
) -> list[JobListStub]:
    """List jobs with their metadata. `selection` is a filter expression."""
    query: dict[str, Any] = {"namespace": namespace, "meta": True}
    if selection:
        query["filter"] = selection
    return views(JobListStub, client.get("/v1/jobs", query, doing="listing jobs"))


def job_document(
    client: Client, job_id: str, namespace: str | None = None, *, optional: bool = False
) -> dict[str, Any] | None:
    """Return a job in the form that can be submitted again, or None if it does not exist."""
    return find(client, f"/v1/job/{escaped(job_id)}", namespace, optional=optional) or None


def job_allocations(
    client: Client, job_id: str, namespace: str | None = None
) -> list[AllocationListStub]:
    """List a job's allocations."""
    rows = find(client, f"/v1/job/{escaped(job_id)}/allocations", namespace)
    return views(AllocationListStub, rows)


def read_health(client: Client, job_id: str, namespace: str | None = None) -> JobHealth | None:
    """Return a job's health, or None if the job or the route does not exist."""
    document = find(client, f"/v1/job/{escaped(job_id)}/health", namespace)
    return view(JobHealth, document) if document else None


def deregister(
    client: Client, job_id: str, namespace: str | None = None, *, purge: bool = False
) -> None:
    """Stop a job, without waiting for its tasks."""
    query = {"namespace": namespace, "purge": purge or None}
    client.delete(f"/v1/job/{escaped(job_id)}", query, doing=f'stopping job "{job_id}"')
