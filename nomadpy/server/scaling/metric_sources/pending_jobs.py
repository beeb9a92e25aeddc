"""`dispatch`: the number of a parameterized job's dispatches that are waiting for placement."""

from nomadpy.runtime.errors import NotFoundError
from nomadpy.scheduler.scaling.policy import Check
from nomadpy.scheduler.scaling.queries import Query, per_allocation
from nomadpy.scheduler.scaling.strategies import Measurement
from nomadpy.server.scaling.metric_sources.source import Group


async def pending_jobs(group: Group, check: Check, query: Query) -> Measurement:  # noqa: ARG001
    """A Source (source.py). The job is looked up in the group's namespace."""
    namespace = group.job.namespace
    job = group.snapshot.job(namespace, query.name)
    if job is None or job.parameterized_job is None:
        raise NotFoundError(f'namespace "{namespace}" has no parameterized job "{query.name}"')
    summary = group.snapshot.job_summary(namespace, query.name)
    children = None if summary is None else summary.children
    pending = 0 if children is None else children.pending
    return per_allocation(query, float(pending), len(group.running))
