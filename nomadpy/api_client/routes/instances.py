"""Find the allocations that a command reaches when it is given a job or a service. Functions raise CliError.

They are the job's own, unless it has warm workers, which run in a job of their own.
"""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.routes.lookups import find
lazy from nomadpy.api_client.views import view
lazy from nomadpy.models.job_owner import JobOwner, OwnerKind, job_owner, pool_job_id
lazy from nomadpy.models.jobs.job import Job


def instance_job_id(client: Client, job_id: str, namespace: str | None = None) -> str:
    """Return the ID of the job that has this job's instances."""
    pool_id = pool_job_id(job_id)
    pool = find(client, f"/v1/job/{escaped(pool_id)}", namespace, optional=True)
    is_pool = pool and job_owner(view(Job, pool)) == JobOwner(OwnerKind.WORKER_POOL, job_id)
    return pool_id if is_pool else job_id


def job_instances(
    client: Client, job_id: str, namespace: str | None = None
) -> list[dict[str, Any]]:
    """List the allocations of a job's instances, including those that have ended. An unknown job has none."""
    # A job with workers has no allocations, so most jobs need only this request.
    if allocs := _allocations(client, job_id, namespace):
        return allocs
    instance_id = instance_job_id(client, job_id, namespace)
    return [] if instance_id == job_id else _allocations(client, instance_id, namespace)


def _allocations(client: Client, job_id: str, namespace: str | None) -> list[dict[str, Any]]:
    return find(client, f"/v1/job/{escaped(job_id)}/allocations", namespace) or []
