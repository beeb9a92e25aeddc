"""Plan a release's trials, and request the same pages from a job's new and old instances.

The state machine keeps requests from an instance that has not passed, and `deployment_gate` keeps its deployment from continuing.
"""

import asyncio
from collections.abc import Mapping, Sequence
from http import HTTPStatus

from nomadpy.feature_state.releases.release_trials import Trials
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.stacks.calls import PORT_CLOSED
from nomadpy.models.stacks.observations import PageCheck
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.models.stacks.trial import Page, Trial
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.reconcile.slots import is_canary
from nomadpy.server.applications.releases.judging.statuses import RESPONSE_S, is_error
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.pages import busy_pages, pages_of, targets_of
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.extensions import Hold
from nomadpy.server.workloads.deployments.progress import is_healthy
from nomadpy.state.engine.snapshot import Snapshot

_MAX_PAGES = 10
_ROUTED_TIMEOUT_S = 2.0
_PORT_TIMEOUT_S = 1.0
"""How long an old instance gets to show that a page works. A port that does not speak HTTP delays each release by this much."""
_RECENT_S = 20
_COMPARABLE_REQUESTS = 10
"""A service with fewer requests than this in _RECENT_S has too few for a comparison."""
_REGISTRATION_NS = 10 * SECOND
"""How long a healthy instance gets to register the services that it is checked through."""


def deployment_gate(state: Snapshot, deployment: Deployment) -> Hold | None:
    """Hold a deployment while its job's new instances are on trial, and fail it if they fail."""
    found = Trials(state).of_job(deployment.namespace, deployment.job_id)
    if found is None or found.release.phase != "rollout" or found.step.state != "started":
        return None
    if deployment.job_spec_modify_index != found.step.job_modify_index:
        return None
    trial = found.trial
    if trial.state == "failed":
        return Hold(trial.reason, is_final=True)
    if trial.state == "comparing":
        return Hold("comparing the requests of the new and the old instances")
    allocs = state.allocs_by_deployment(deployment.id)
    if any(alloc.client_status == "running" and found.withholds(alloc) for alloc in allocs):
        return Hold(trial.reason or "checking the new instance before it gets requests")
    return None


async def plan_trials(services: Services, row: StoredRelease, since_s: int) -> dict[str, Trial]:
    """Return a trial for each changed job that has an old instance and something to compare. Busy pages count from `since_s`."""
    release = row.release
    state = services.core.snapshot()
    nodes = NodeQueries(services)
    jobs = stack_jobs(state, release.namespace, release.stack)
    staged = {
        step.job_id: row.staged[step.job_id].job
        for step in release.services
        if step.changed and step.job_id in row.staged
    }
    candidates = [job for job in jobs if job.id in staged and overlaps(staged[job.id])]
    if release.rollback_to or not candidates:
        return {}
    routes = nodes.routes(jobs)
    names = {route.service for route in routes}
    starts_s = (since_s, release.submit_time // SECOND - _RECENT_S) if names else ()
    figures = await asyncio.gather(*(nodes.traffic(release.namespace, names, s) for s in starts_s))
    minutes, seconds = [reply.services for reply in figures] or ([], [])
    busy = {entry.service for entry in seconds if entry.requests >= _COMPARABLE_REQUESTS}

    async def plan(job: Job) -> Trial | None:
        if not (old := serving_instances(state, job)):
            return None
        pages = pages_of(job, routes, busy_pages(minutes))
        timeout_s = _ROUTED_TIMEOUT_S if any(page.url for page in pages) else _PORT_TIMEOUT_S
        statuses = await nodes.page_statuses(old[0], pages, timeout_s)
        own_services = {route.service for route in routes if job.id in route.jobs}
        trial = Trial(
            pages=tuple(page for page, status in statuses.items() if status < 400)[:_MAX_PAGES],
            # A single instance may keep sessions in memory, which a second one would break.
            compared=tuple(sorted(own_services & busy)) if old[1:] else (),
            old_index=max(alloc.job.job_modify_index for alloc in old if alloc.job),
            admitted_index=max(alloc.create_index for alloc in old),
        )
        return trial if trial.pages or trial.compared else None

    trials = await asyncio.gather(*map(plan, candidates))
    return {job.id: trial for job, trial in zip(candidates, trials, strict=True) if trial}


async def check_pages(
    nodes: NodeQueries, new: Sequence[Allocation], old: Allocation, pages: Mapping[Page, Page]
) -> list[PageCheck]:
    """Return the pages that fail on a new instance. `pages` maps each to the page that the old instance serves."""
    replies = await asyncio.gather(
        *(nodes.page_statuses(alloc, list(pages), RESPONSE_S) for alloc in new)
    )
    failing = {
        pages[page]: status
        for reply in replies
        for page, status in reply.items()
        if is_error(status)
        if not (page.may_be_unused and status in (HTTPStatus.NOT_FOUND, PORT_CLOSED))
    }
    before = await nodes.page_statuses(old, list(failing), RESPONSE_S)
    return [
        PageCheck(
            job_id=new[0].job_id,
            page=page.url or f"GET {page.path}",
            new_status=failing[page],
            old_status=status,
        )
        for page, status in before.items()
        # A page that now returns a client error on the old instance too is gone for another reason.
        if not 400 <= status < 500
    ]


def is_ready(state: Snapshot, alloc: Allocation, pages: Sequence[Page], now_ns: int) -> bool:
    """Whether an instance's own checks pass, so that it would get requests by now."""
    if alloc.client_status != "running":
        return False
    if pages and len(targets_of(state, alloc, pages)) == len(pages):
        return True
    return is_healthy(alloc) and (now_ns > alloc.modify_time + _REGISTRATION_NS or not pages)


def overlaps(job: Job) -> bool:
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
