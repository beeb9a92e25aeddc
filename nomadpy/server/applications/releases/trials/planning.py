"""Decide which jobs of a release get a trial, and note which pages work on their old instances."""

import asyncio
from collections.abc import Collection, Sequence

from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.models.stacks.trial import Trial
from nomadpy.scheduler.reconcile.slots import is_canary
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.pages import (
    pages_of,
)
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.state.engine.snapshot import Snapshot

MAX_PAGES = 10
"""For each job."""
_ROUTED_TIMEOUT_S = 2.0
_PORT_TIMEOUT_S = 1.0
"""How long an old instance gets to show that a page works. A port that does not speak HTTP delays each release by this much."""


async def plan_trials(
    services: Services,
    row: StoredRelease,
    busy_pages: Sequence[str],
    busy_services: Collection[str],
) -> dict[str, Trial]:
    """Return a trial for each changed job that has an old instance to compare with, and something to compare."""
    release = row.release
    state = services.core.snapshot()
    nodes = NodeQueries(services)
    jobs = stack_jobs(state, release.namespace, release.stack)
    routes = nodes.routes(jobs)
    changed = {step.job_id for step in release.services if step.changed}

    async def plan(job: Job) -> Trial | None:
        if not (old := serving_instances(state, job)):
            return None
        pages = pages_of(job, routes, busy_pages)
        timeout_s = _ROUTED_TIMEOUT_S if any(page.url for page in pages) else _PORT_TIMEOUT_S
        statuses = await nodes.page_statuses(old[0], pages, timeout_s)
        own_services = {route.service for route in routes if job.id in route.jobs}
        trial = Trial(
            pages=tuple(page for page, status in statuses.items() if status < 400)[:MAX_PAGES],
            # A single instance may keep sessions in memory, which a second one would break.
            compared=tuple(sorted(own_services.intersection(busy_services))) if old[1:] else (),
            old_index=max(alloc.job.job_modify_index for alloc in old if alloc.job),
            admitted_index=max(alloc.create_index for alloc in old),
        )
        return trial if trial.pages or trial.compared else None

    staged = {job_id: entry.job for job_id, entry in row.staged.items() if job_id in changed}
    candidates = [job for job in jobs if job.id in staged and _overlaps(staged[job.id])]
    trials = await asyncio.gather(*map(plan, candidates))
    return {job.id: trial for job, trial in zip(candidates, trials, strict=True) if trial}


def _overlaps(job: Job) -> bool:
    """Whether some old instances still serve when the first new ones start. A job file keeps Nomad's behavior."""
    groups = job.task_groups or []
    if job.type != "service" or len(groups) != 1 or not is_converted(job.meta):
        return False
    update = groups[0].update
    if update is None or not update.max_parallel:
        return False
    return bool(update.canary) or groups[0].count > update.max_parallel


def serving_instances(state: Snapshot, job: Job) -> list[Allocation]:
    """Return the instances that get requests, other than canaries, oldest first."""
    rows = state.services_by_job(job.namespace, job.id)
    serving = {row.alloc_id for row in rows if not row.status}
    allocs = (alloc for alloc in current_allocations(state, job) if not is_canary(alloc))
    return sorted(
        (alloc for alloc in allocs if alloc.id in serving),
        key=lambda alloc: (alloc.create_index, alloc.id),
    )
