"""Note what works just before a release. Its watch looks for anything among that which stops working."""

import asyncio
import itertools
import operator
import statistics
from collections import defaultdict
from collections.abc import Collection, Sequence

from msgspec import UNSET
from msgspec.structs import replace

from nomadpy.feature_state.releases.releases import of_stack
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.jobspec.children import is_parent
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.job import DATABASE_META, Job
from nomadpy.models.network.requests import LoggedRequest
from nomadpy.models.stacks.observations import OBSERVATIONS_FORMAT
from nomadpy.models.stacks.release import Baseline, StoredRelease, TrafficBaseline
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.judging.statuses import is_error
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.observing.crashes import is_steady
from nomadpy.server.applications.releases.observing.tallies import path_name_of
from nomadpy.server.applications.releases.observing.trials import plan_trials
from nomadpy.server.applications.releases.progress import current_allocations, is_serving
from nomadpy.server.applications.releases.roles import workers_among
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.health.failing_dependencies import node_failures
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.state.engine.snapshot import Snapshot

_BASELINE_S = 300
_MAX_PATHS = 50
_RATIO_REQUESTS = 50
_OUTAGE_REQUESTS = 5
_RECOVERY_CHANCE = 0.002
"""Errors have ended if the successes since then are less likely than this to be chance."""
_LATEST_REQUESTS = 3
"""This many of a path's last requests show whether it works or fails."""
_MIN_SUCCESSES = 5
_RECENT_REQUESTS = 10
_MAX_RECENT_ERRORS = 2
"""A path with more server errors than this in its last _RECENT_REQUESTS is flaky."""


async def with_baseline(
    services: Services, row: StoredRelease, previous: StoredRelease | None
) -> StoredRelease:
    """Add what works now. If a release that has not passed still runs, what worked before that one must work too."""
    release = row.release
    jobs = stack_jobs(services.core.snapshot(), release.namespace, release.stack)
    if jobs and any(step.changed for step in release.services):
        row = await _measure(services, row, jobs)
    if jobs and previous and _still_runs_unproven(previous):
        row = _inherit(row, previous)
    if release.rollback_to:
        # An earlier version lacks the pages that were added since.
        row = replace(row, baseline=replace(row.baseline, served_urls=()))
    return row


def traffic_baseline(requests: Sequence[LoggedRequest]) -> TrafficBaseline:
    """Summarize one service's requests, which are oldest first."""
    by_path = defaultdict(list)
    for request in requests:
        by_path[path_name_of(request)].append(request)
    failing, medians_ms = set(), {}
    for path in sorted(by_path, key=lambda path: -len(by_path[path]))[:_MAX_PATHS]:
        if all(request.failed for request in by_path[path][-_LATEST_REQUESTS:]):
            failing.add(path)
        elif _works(by_path[path][-_RATIO_REQUESTS:]):
            medians_ms[path] = statistics.median_low(each.latency_ms for each in by_path[path])
    counted = [request for request in requests if path_name_of(request) not in failing]
    errors = [
        is_error(request.status, counts_client_errors=path_name_of(request) in medians_ms)
        for request in counted
    ]
    # Rejected logins on one path must not excuse server errors on another.
    server_ratio = _usual_ratio([request.failed for request in counted])
    path_ratios = {
        path: max(server_ratio, _usual_ratio([request.failed for request in by_path[path]]))
        for path in medians_ms
    }
    return TrafficBaseline(
        requests=len(errors),
        error_ratio=_usual_ratio(errors),
        working_paths=tuple(medians_ms),
        failing_paths=tuple(sorted(failing)),
        medians_ms=medians_ms,
        path_error_ratios={path: ratio for path, ratio in path_ratios.items() if ratio},
    )


def _works(requests: Sequence[LoggedRequest]) -> bool:
    """Whether a path's last requests have succeeded, or most of them. A login, for example, rejects some."""
    successes = [request.status < 400 for request in requests]
    if sum(successes[-_LATEST_REQUESTS:]) == _LATEST_REQUESTS:
        return True
    recent_errors = sum(request.failed for request in requests[-_RECENT_REQUESTS:])
    is_flaky = recent_errors > _MAX_RECENT_ERRORS
    return sum(successes) >= _MIN_SUCCESSES and statistics.fmean(successes) > 0.5 and not is_flaky


def _usual_ratio(errors: Sequence[bool]) -> float:
    """Return the share of errors, apart from long runs of them. Errors that have stopped must not raise the limit."""
    runs = (list(run) for _, run in itertools.groupby(errors))
    usual = [each for run in runs if not (run[0] and len(run) >= _OUTAGE_REQUESTS) for each in run]
    if _have_ended(usual):
        return 0
    return min(sum(part) / max(len(part), 1) for part in (usual, usual[-_RATIO_REQUESTS:]))


def _have_ended(errors: Sequence[bool]) -> bool:
    """Whether the successes since the last error are too many to be chance, at the rate of errors just before them."""
    successes = len(list(itertools.takewhile(operator.not_, reversed(errors))))
    before = errors[: len(errors) - successes][-_RATIO_REQUESTS:]
    # One more success keeps a short history from suggesting that every request fails.
    return (1 - statistics.fmean([*before, False])) ** successes < _RECOVERY_CHANCE


def representative(
    requests: Sequence[LoggedRequest], running: Collection[str]
) -> list[LoggedRequest]:
    """Return the requests of the running allocations, and earlier successes for the paths that those have yet to serve.

    The errors of instances that have been replaced would excuse the same errors in this release.
    """
    served = {path_name_of(request) for request in requests if request.alloc_id in running}
    return [
        request
        for request in requests
        if request.alloc_id in running
        or (request.status < 400 and path_name_of(request) not in served)
    ]


def broken_paths(baseline: Baseline, requests: Sequence[LoggedRequest]) -> list[str]:
    """Return the failing paths that some of these requests have succeeded on."""
    worked = {path_name_of(request) for request in requests if request.status < 400}
    failing = {path for entry in baseline.traffic.values() for path in entry.failing_paths}
    return sorted(failing & worked)


def stricter(own: TrafficBaseline, earlier: TrafficBaseline) -> TrafficBaseline:
    """Return a baseline that expects whatever works in either."""
    medians_ms = dict(list((own.medians_ms | earlier.medians_ms).items())[-2 * _MAX_PATHS :])
    measured = [entry for entry in (own, earlier) if entry.requests >= _RATIO_REQUESTS] or [own]
    return replace(
        min(measured, key=lambda entry: entry.error_ratio),
        working_paths=tuple(medians_ms),
        failing_paths=tuple(path for path in earlier.failing_paths if path not in medians_ms),
        medians_ms=medians_ms,
    )


async def _measure(services: Services, row: StoredRelease, jobs: Sequence[Job]) -> StoredRelease:
    release = row.release
    state = services.core.snapshot()
    nodes = NodeQueries(services)
    changed = {step.job_id for step in release.services if step.changed}
    # A request to a service that is down would wait for it, and so delay its repair.
    serving = [job for job in jobs if is_serving(state, job.namespace, job.id)]
    down = [job for job in jobs if not is_serving(state, job.namespace, job.id)]
    updated = [job for job in serving if job.id in changed]
    routed = sorted({route.service for route in nodes.routes(jobs)})
    since_s = release.submit_time // SECOND - _BASELINE_S
    statuses, listed, trials, ports = await asyncio.gather(
        nodes.statuses(nodes.sample_urls(sorted(serving, key=lambda job: job.id not in changed))),
        nodes.requests(release.namespace, routed, since_s * SECOND),
        plan_trials(services, row, since_s),
        asyncio.gather(*map(nodes.ports, updated)),
    )
    running = {alloc.id for job in jobs for alloc in current_allocations(state, job)}
    requests = representative(listed.requests, running)
    databases = [job for job in state.jobs(release.namespace) if DATABASE_META in (job.meta or ())]
    suspects = changed | row.fallback.digests.keys()
    excluded = suspects | workers_among(jobs)
    failures = {(node.id, failure.name) for node, failure in node_failures(state)}
    baseline = Baseline(
        traffic={
            name: traffic_baseline([request for request in requests if request.service == name])
            for name in routed
        },
        open_ports={
            job.id: tuple(port for port, is_open in gates.items() if is_open)
            for job, gates in zip(updated, ports, strict=True)
        },
        bystanders=tuple(
            job.id
            for job in (*serving, *databases)
            if job.type == "service" and job.id not in excluded and not job.stop
            if _is_fully_running(health_cache(services).of(state, job))
        ),
        served_urls=_mostly_below(400, statuses),
        steady_jobs=_steady_jobs(row, state),
        known_failures=tuple(sorted(failures)),
    )
    row = row.updated(checked_urls=_mostly_below(500, statuses))
    failing = [url for url in statuses if statuses[url] and url not in row.release.checked_urls]
    failing += [path for entry in baseline.traffic.values() for path in entry.failing_paths]
    if release.rollback_to and failing:
        subject = f"{failing[0]} and other URLs were" if len(failing) > 1 else f"{failing[0]} was"
        note = f"{subject} failing before this rollback, and may still be. To check, run `nomadpy traffic`."
        row = row.updated(notes=(*release.notes, note))
    elif not release.rollback_to and state.log_format() >= OBSERVATIONS_FORMAT:
        # An outage that is under way must not excuse a release that breaks the same requests.
        urls = _lost_urls(row, state, [*failing, *nodes.urls(down)])
        row = row.updated(checked_urls=(*row.release.checked_urls, *urls))
        outages = (*urls, *broken_paths(baseline, listed.requests))
        baseline = replace(baseline, outages=outages or UNSET)
    if state.log_format() < OBSERVATIONS_FORMAT:
        traffic = {
            name: replace(entry, path_error_ratios=UNSET)
            for name, entry in baseline.traffic.items()
        }
        baseline = replace(baseline, traffic=traffic)
    return replace(row, baseline=baseline, trials=trials)


def _lost_urls(row: StoredRelease, state: Snapshot, suspects: Sequence[str]) -> list[str]:
    """Return the suspects that do not work now, but were checked for an earlier release."""
    earlier = of_stack(state, row.release.namespace, row.release.stack)
    worked = {url for other in earlier for url in other.release.checked_urls}
    return sorted(worked.intersection(suspects).difference(row.release.checked_urls))


def _inherit(row: StoredRelease, earlier: StoredRelease) -> StoredRelease:
    def union(first: Sequence[str], second: Sequence[str]) -> tuple[str, ...]:
        return tuple(dict.fromkeys([*first, *second]))

    own, before = row.baseline, earlier.baseline
    included = {step.job_id for step in row.release.services}
    baseline = replace(
        own,
        traffic=own.traffic
        | {name: stricter(own.traffic.get(name, old), old) for name, old in before.traffic.items()},
        served_urls=union(own.served_urls, before.served_urls),
        # What the earlier release may have broken is no outage.
        outages=before.outages,
        steady_jobs=union(own.steady_jobs, [job for job in before.steady_jobs if job in included]),
        bystanders=own.bystanders if own != Baseline() else before.bystanders,
    )
    urls = union(row.release.checked_urls, earlier.release.checked_urls)
    return replace(row.updated(checked_urls=urls), baseline=baseline)


def _still_runs_unproven(previous: StoredRelease) -> bool:
    release = previous.release
    reverted = {step.job_id for step in release.reverts if step.state == "ready"}
    updated = {s.job_id for s in release.services if s.changed and s.index and not s.is_migration}
    is_undone = 0 < len(reverted) == len(release.reverts) and updated <= reverted
    return not (previous.has_passed or is_undone)


def _mostly_below(limit: int, statuses: dict[str, list[int]]) -> tuple[str, ...]:
    return tuple(
        url for url, seen in statuses.items() if 2 * sum(code < limit for code in seen) > len(seen)
    )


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
    return health.running >= health.desired > 0 and health.state != states.FAILING
