"""Reduce any number of jobs to totals and two short lists, for /v1/jobs/overview. Pure."""

import heapq
from collections.abc import Callable, Sequence

from nomadpy.models.jobs.health import BLOCKED, DEGRADED, FAILED, FAILING, UNHEALTHY, JobHealth
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.replies import JobsOverview

MAX_UNHEALTHY = 100
MAX_RECENT = 10
_WORST_FIRST = (FAILING, FAILED, DEGRADED, BLOCKED)


def overview_of(
    rows: Sequence[tuple[Job, JobHealth]], stub: Callable[[Job, JobHealth], JobListStub]
) -> JobsOverview:
    """Summarize the jobs. `stub` is called only for those that are listed."""
    unhealthy = [(job, health) for job, health in rows if health.state in UNHEALTHY]
    worst = heapq.nsmallest(
        MAX_UNHEALTHY, unhealthy, key=lambda row: _WORST_FIRST.index(row[1].state)
    )
    recent = heapq.nlargest(MAX_RECENT, rows, key=lambda row: row[0].submit_time)
    # The health of the other jobs counts their runs instead of allocations.
    with_allocs = [
        health for job, health in rows if job.periodic is None and job.parameterized_job is None
    ]
    return JobsOverview(
        job_count=len(rows),
        unhealthy_count=len(unhealthy),
        running=sum(health.running for health in with_allocs),
        desired=sum(health.desired for health in with_allocs),
        unhealthy=tuple(stub(*row) for row in worst),
        recent=tuple(stub(*row) for row in recent),
    )
