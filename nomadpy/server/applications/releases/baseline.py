"""Record what works before a release, so that it can be compared with the last good one."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.jobspec.children import is_parent
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.job import DATABASE_META, Job
from nomadpy.models.network.requests import ServiceRequests
from nomadpy.models.stacks.history import DEPLOYED
from nomadpy.models.stacks.release import (
    WATCH_S,
    Baseline,
    StackRelease,
    StoredRelease,
    TrafficBaseline,
)
from nomadpy.models.stacks.trial import Trial
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.crashes import is_steady
from nomadpy.server.applications.releases.judging import (
    BASELINE_REQUESTS,
    serves,
    traffic_baseline,
    with_earlier_errors,
    with_latest_requests,
    without_repaired_paths,
    works,
)
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.pages import busy_pages
from nomadpy.server.applications.releases.progress import is_serving
from nomadpy.server.applications.releases.roles import workers_among
from nomadpy.server.applications.releases.trials.planning import plan_trials
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.health.failing_dependencies import node_failures
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.state.engine.snapshot import Snapshot

BASELINE_S = 300
_RECENT_S = 20
_MAX_PATHS = 30
_COMPARABLE_REQUESTS = 10
"""A service with fewer requests than this in _RECENT_S has too few for a comparison."""


class _Traffic(NamedTuple):
    """baselines: by service. pages: see `busy_pages`. busy_services: those with enough requests for a comparison."""

    baselines: dict[str, TrafficBaseline]
    pages: list[str]
    busy_services: set[str]


async def with_baseline(
    services: Services, row: StoredRelease, previous: StoredRelease | None
) -> StoredRelease:
    """Add what works now. What worked before an unfinished or unrepaired predecessor must work again too."""
    release = row.release
    state = services.core.snapshot()
    jobs = stack_jobs(state, release.namespace, release.stack)
    changed = {step.job_id for step in release.services if step.changed}
    inherited = previous if previous and jobs and _is_open(previous, row) else None
    if inherited and not changed:
        earlier = inherited.release
        row = row.updated(checked_urls=earlier.checked_urls)
        if earlier.phase == "watch":
            row = row.updated(watch_until=earlier.watch_until)
        return replace(row, baseline=inherited.baseline, slowness=inherited.slowness)
    if not (changed and jobs):
        return row
    row = await _measure(services, row, jobs, previous)
    if inherited:
        row = _inherit(row, inherited)
    if previous:
        row = _with_overlapped_jobs(row, previous)
    if previous and any(entry.id == previous.release.id for entry in row.overlapped or ()):
        row = _with_overlapped_requests(row, previous)
    if release.rollback_to:
        # An earlier version lacks the pages that were added since.
        row = replace(row, baseline=replace(row.baseline, served_urls=()))
    return row


async def _measure(
    services: Services, row: StoredRelease, jobs: Sequence[Job], previous: StoredRelease | None
) -> StoredRelease:
    release = row.release
    state = services.core.snapshot()
    nodes = NodeQueries(services)
    changed = {step.job_id for step in release.services if step.changed}
    # A request to a service that is down would wait for it, and so delay its repair.
    serving = [job for job in jobs if is_serving(state, job.namespace, job.id)]
    updated = [job for job in serving if job.id in changed]
    unchanged = [job for job in serving if job.id not in changed]

    async def traffic_and_trials() -> tuple[_Traffic, dict[str, Trial]]:
        traffic = await _traffic_before(services, jobs, previous)
        if release.rollback_to:
            return traffic, {}
        return traffic, await plan_trials(services, row, traffic.pages, traffic.busy_services)

    statuses, (traffic, trials), ports = await asyncio.gather(
        nodes.statuses(nodes.sample_urls([*updated, *unchanged])),
        traffic_and_trials(),
        asyncio.gather(*map(nodes.ports, updated)),
    )
    open_ports = {
        job.id: tuple(port for port, is_open in gates.items() if is_open)
        for job, gates in zip(updated, ports, strict=True)
    }
    databases = [job for job in state.jobs(release.namespace) if DATABASE_META in (job.meta or ())]
    excluded = changed | workers_among(jobs)
    bystanders = tuple(
        job.id
        for job in (*serving, *databases)
        if job.type == "service" and job.id not in excluded and not job.stop
        if _is_fully_running(health_cache(services).of(state, job))
    )
    baseline = Baseline(
        traffic=traffic.baselines,
        open_ports=open_ports,
        bystanders=bystanders,
        served_urls=tuple(url for url, seen in statuses.items() if serves(seen)),
        steady_jobs=_steady_jobs(row, state),
    )
    failures = {(node.id, failure.name) for node, failure in node_failures(state)}
    if failures:
        baseline = replace(baseline, known_failures=tuple(sorted(failures)))
    urls = tuple(url for url, seen in statuses.items() if works(seen))
    if release.rollback_to:
        row = _with_failures_noted(row, statuses, traffic.baselines.values())
    return replace(row.updated(checked_urls=urls), baseline=baseline, trials=trials)


def _with_failures_noted(
    row: StoredRelease, statuses: dict[str, list[int]], traffic: Iterable[TrafficBaseline]
) -> StoredRelease:
    """Warn that a rollback can succeed without ending the errors that it was meant to end."""
    failing = [url for url, seen in statuses.items() if seen and not works(seen)]
    failing += [path for baseline in traffic for path in baseline.failing_paths]
    if not failing:
        return row
    subject = f"{failing[0]} and other URLs were" if len(failing) > 1 else f"{failing[0]} was"
    note = f"{subject} failing before this rollback, and may still be. To check, run `nomadpy traffic`."
    return row.updated(notes=(*row.release.notes, note))


def _inherit(row: StoredRelease, earlier: StoredRelease) -> StoredRelease:
    def union(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(dict.fromkeys([*first, *second]))

    traffic = {
        name: without_repaired_paths(entry, row.baseline.traffic.get(name, entry))
        for name, entry in earlier.baseline.traffic.items()
    }
    baseline = replace(
        row.baseline,
        traffic=row.baseline.traffic | traffic,
        served_urls=union(row.baseline.served_urls, earlier.baseline.served_urls),
        steady_jobs=union(row.baseline.steady_jobs, earlier.baseline.steady_jobs),
    )
    urls = union(row.release.checked_urls, earlier.release.checked_urls)
    return replace(row.updated(checked_urls=urls), baseline=baseline)


def _with_overlapped_jobs(row: StoredRelease, previous: StoredRelease) -> StoredRelease:
    """Keep counting the crashes of the jobs that an overlapped release has changed. Their outages excuse nothing."""
    watched = {job_id for entry in row.overlapped or () for job_id in entry.jobs}
    bystanders = tuple(job_id for job_id in row.baseline.bystanders if job_id not in watched)
    watched -= {*row.baseline.steady_jobs, *row.fallback.digests}
    added = [job_id for job_id in previous.baseline.steady_jobs if job_id in watched]
    steady_jobs = (*row.baseline.steady_jobs, *added)
    return replace(
        row, baseline=replace(row.baseline, steady_jobs=steady_jobs, bystanders=bystanders)
    )


def _with_overlapped_requests(row: StoredRelease, previous: StoredRelease) -> StoredRelease:
    """Judge requests as the overlapped release's watch did, or the errors that it has begun to cause would count as usual."""
    traffic = {
        name: _with_earlier_paths(earlier, row.baseline.traffic.get(name, earlier))
        for name, earlier in previous.baseline.traffic.items()
        if earlier.requests >= BASELINE_REQUESTS
    }
    inherited = Baseline(traffic=traffic, served_urls=previous.baseline.served_urls)
    return _inherit(row, replace(previous, baseline=inherited))


def _steady_jobs(row: StoredRelease, state: Snapshot) -> tuple[str, ...]:
    release = row.release
    steady = []
    for step in release.services:
        staged = row.staged.get(step.job_id)
        if staged is None or not step.changed or step.is_migration or is_parent(staged.job):
            continue
        current = state.job(release.namespace, step.job_id)
        is_added_service = current is None and staged.job.type == "service"
        if is_added_service or (current and is_steady(state, current, release.submit_time)):
            steady.append(step.job_id)
    return tuple(steady)


def _is_fully_running(health: states.JobHealth) -> bool:
    has_all_instances = health.desired > 0 and health.running >= health.desired
    return has_all_instances and health.state != states.FAILING


def _is_open(previous: StoredRelease, row: StoredRelease) -> bool:
    """Whether something other than the last good release runs, or its watch has not ended."""
    release = previous.release
    if release.status == DEPLOYED:
        return release.phase == "watch" and release.number == row.release.number
    reverted = {step.job_id for step in release.reverts if step.state == "ready"}
    if not reverted or len(reverted) < len(release.reverts):
        return True
    return any(
        step.changed and step.index and not step.is_migration and step.job_id not in reverted
        for step in release.services
    )


async def _traffic_before(
    services: Services, jobs: Sequence[Job], previous: StoredRelease | None
) -> _Traffic:
    nodes = NodeQueries(services)
    if not (names := {route.service for route in nodes.routes(jobs)}):
        return _Traffic({}, [], set())
    now_s = services.core.clock.now_ns() // SECOND
    minutes_s = now_s - BASELINE_S
    seconds_s = now_s - _RECENT_S
    # The errors of an earlier release, or of an outage that the running one has repaired, would excuse new ones.
    earliest_s = _running_since_s(previous.release) if previous else 0
    starts_s = sorted(
        {minutes_s, seconds_s, max(earliest_s, minutes_s), max(earliest_s, seconds_s)}
    )
    replies = await asyncio.gather(
        *(nodes.traffic(jobs[0].namespace, names, start_s) for start_s in starts_s)
    )
    since: dict[int, dict[str, ServiceRequests]] = {
        start_s: {figures.service: figures for figures in reply.services}
        for start_s, reply in zip(starts_s, replies, strict=True)
    }
    recent = since[max(earliest_s, seconds_s)]
    running = since[max(earliest_s, minutes_s)]
    baselines = {
        name: traffic_baseline(figures, recent.get(name, figures))
        for name, figures in running.items()
    }
    if previous and earliest_s > minutes_s:
        for name in sorted(names & previous.baseline.traffic.keys()):
            baseline = baselines.get(name, TrafficBaseline())
            earlier = previous.baseline.traffic[name]
            baseline = with_earlier_errors(
                baseline, earlier, running.get(name), is_same_code=bool(previous.release.failure)
            )
            baselines[name] = _with_earlier_paths(baseline, earlier)
    if erring := [
        name for name, figures in since[minutes_s].items() if figures.errors and name in baselines
    ]:
        after_ns = max(earliest_s, seconds_s) * SECOND
        latest = await nodes.requests(jobs[0].namespace, erring, after_ns)
        for name in erring:
            baselines[name] = with_latest_requests(
                baselines[name], since[minutes_s][name], latest.requests
            )
    busy_services = {
        name
        for name, figures in since[seconds_s].items()
        if figures.requests >= _COMPARABLE_REQUESTS
    }
    return _Traffic(baselines, busy_pages(since[minutes_s].values()), busy_services)


def _with_earlier_paths(baseline: TrafficBaseline, earlier: TrafficBaseline) -> TrafficBaseline:
    """Add the paths that worked before the previous release, because the time since may be too short to show them."""
    known = earlier.medians_ms | baseline.medians_ms
    medians_ms = {path: ms for path, ms in known.items() if path not in baseline.failing_paths}
    newest = dict(list(medians_ms.items())[-_MAX_PATHS:])
    return replace(baseline, working_paths=tuple(newest), medians_ms=newest)


def _running_since_s(release: StackRelease) -> int:
    """Return when a release, or the revert of a failed one, was complete. That is 0 if it was not watched."""
    if release.failure:
        return release.modify_time // SECOND
    return release.watch_until // SECOND - WATCH_S if release.watch_until else 0
