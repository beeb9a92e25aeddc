"""Collect evidence about a release from the nodes: whether what worked before it still does."""

import asyncio
import functools

from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.network.ingress import Route
from nomadpy.models.stacks.ports import describe_closed
from nomadpy.models.stacks.release import ReleaseFailure, StoredRelease
from nomadpy.models.stacks.verdict import REPORT_TIMEOUT_S
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.crashes import CrashCounter
from nomadpy.server.applications.releases.disturbances import disturbance, stopped_service
from nomadpy.server.applications.releases.judging import (
    RESPONSE_S,
    Evidence,
    TrafficJudge,
    UrlJudge,
)
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.pages import moved_urls
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.server.applications.releases.roles import workers_among
from nomadpy.server.applications.releases.trials.runner import TrialRunner
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.state.engine.snapshot import Snapshot

_PROBE_EVERY_S = 5.0
_HANDOVER_POLLS = 100
_PROXY_UPDATE_S = 0.2
"""How long the proxies between services get to drop an instance. The probe itself waits for the ingress."""
_MAX_QUERIED = 5


class EvidenceCollector:
    """Follows one release. A new leader starts over, because the loss of the old one can itself cause errors."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._health = health_cache(services)
        self._nodes = NodeQueries(services)
        self._trials = TrialRunner(services)
        self._crashes = CrashCounter(0)
        self._urls: dict[str, UrlJudge] = {}
        self._traffic: dict[str, TrafficJudge] = {}
        self._routes: list[Route] = []
        self._retired: list[str] = []
        self._since_s = 0
        self._next_probe_s = 0.0
        self._next_traffic_s = 0.0

    async def collect(self, row: StoredRelease) -> Evidence:
        """Query the nodes if that is due."""
        release = row.release
        if release.phase == "revert":
            self._since_s = 0
            return Evidence()
        trials = await self._trials.advance(row)
        if trials.trials or _is_still_updating(row, self._core.snapshot()):
            return trials
        if release.phase == "verify":
            failure, has_exit = await asyncio.gather(
                self._closed_port(row), self._has_unreported_exit(row)
            )
            if failure or has_exit:
                return Evidence(failure=failure)
        if not self._since_s:
            await self._await_handover(row)
            self._start(row)
        await asyncio.gather(self._probe(), self._count_requests(row))
        state = self._core.snapshot()
        now_ns = self._core.clock.now_ns()
        outside = disturbance(row, state, now_ns)
        other_cause = outside or stopped_service(row, state, now_ns)
        url_failure = next((judge.failure for judge in self._urls.values() if judge.failure), "")
        is_in_doubt = any(judge.is_in_doubt for judge in self._urls.values())
        if other_cause:
            self._since_s = 0
            # The release gets no blame, but it is not deployed either while its URLs fail.
            is_conclusive = release.phase == "watch" or not is_in_doubt
            note = f"The release's requests and crashes were not judged while {other_cause}."
            return Evidence(
                is_conclusive,
                disturbance=other_cause if is_in_doubt else outside,
                notes=(note,) if row.has_evidence_to_watch else (),
            )
        failures = (url_failure, *(judge.failure for judge in self._traffic.values()))
        if reason := next(filter(None, failures), ""):
            return Evidence(failure=ReleaseFailure(cause="requests", reason=reason))
        if release.phase == "rollout":
            self._crashes = CrashCounter(now_ns)
        if crash := self._crashes.failure(row, state, functools.partial(self._health.of, state)):
            return Evidence(failure=crash)
        slowness = next((judge.slowness for judge in self._traffic.values() if judge.slowness), "")
        return Evidence(is_conclusive=not is_in_doubt, slowness=slowness)

    async def _await_handover(self, row: StoredRelease) -> None:
        """Wait until the replaced instances get no new requests, or they would vouch for the release."""
        release = row.release
        if release.phase == "watch" or not release.checked_urls:
            return
        retired = [
            alloc
            for step in release.services
            if step.changed
            for alloc in self._core.snapshot().allocs_by_job(release.namespace, step.job_id)
            if alloc.desired_status != "run" and alloc.client_status == "running"
        ]
        self._retired = [alloc.id for alloc in retired]
        for _ in range(_HANDOVER_POLLS):
            if not any(map(self._core.snapshot().services_by_alloc, self._retired)):
                break
            await asyncio.sleep(0.03)
        routes = self._nodes.routes([alloc.job for alloc in retired if alloc.job])
        routed = {job_id for route in routes for job_id in route.jobs}
        if any(alloc.job_id not in routed for alloc in retired):
            await asyncio.sleep(_PROXY_UPDATE_S)

    def _start(self, row: StoredRelease) -> None:
        """A URL that the release has removed, or whose service it has scaled to zero, is no longer expected to work."""
        release = row.release
        jobs = [
            job
            for job in stack_jobs(self._core.snapshot(), release.namespace, release.stack)
            if any(group.count for group in job.task_groups or ())
        ]
        urls = dict.fromkeys(self._nodes.urls(jobs) if release.checked_urls else ())
        moved = moved_urls(row.baseline.served_urls, release.checked_urls, urls)
        served = {*row.baseline.served_urls, *moved}
        if served:
            served -= self._nodes.urls_with_middleware(jobs)
        self._urls = {
            url: UrlJudge(url, counts_client_errors=url in served)
            for url in (*release.checked_urls, *moved)
            if url in urls
        }
        self._next_probe_s = 0.0
        self._crashes = CrashCounter(self._core.clock.now_ns())
        self._routes = self._nodes.routes(jobs) if row.baseline.traffic else []
        self._restart_counting(row)

    def _restart_counting(self, row: StoredRelease) -> None:
        """Client errors are intended if a middleware asks for a password, or a rollback removes newer pages."""
        now_s = self._core.clock.monotonic()
        self._since_s = self._core.clock.now_ns() // SECOND + 1
        self._next_traffic_s = now_s + 2
        routed = {route.service for route in self._routes}
        lenient = {
            route.service for route in self._routes if route.middleware or row.release.rollback_to
        }
        self._traffic = {
            service: TrafficJudge(baseline, now_s, counts_client_errors=service not in lenient)
            for service, baseline in row.baseline.traffic.items()
            if service in routed
        }

    async def _probe(self) -> None:
        if self._core.clock.monotonic() < self._next_probe_s:
            return
        statuses = await self._nodes.statuses(list(self._urls), self._retired, RESPONSE_S)
        now_s = self._core.clock.monotonic()
        for url, judge in self._urls.items():
            judge.observe(statuses.get(url, ()), now_s)
        is_in_doubt = any(judge.is_in_doubt for judge in self._urls.values())
        self._next_probe_s = now_s + (0.5 if is_in_doubt else _PROBE_EVERY_S)

    async def _count_requests(self, row: StoredRelease) -> None:
        if any(judge.may_be_starting for judge in self._urls.values()):
            self._restart_counting(row)
        if not self._traffic or self._core.clock.monotonic() < self._next_traffic_s:
            return
        figures = await self._nodes.traffic(
            row.release.namespace, list(self._traffic), self._since_s
        )
        now_s = self._core.clock.monotonic()
        self._next_traffic_s = now_s + 2
        for service in figures.services:
            self._traffic[service.service].observe(service, now_s)

    async def _closed_port(self, row: StoredRelease) -> ReleaseFailure | None:
        for job_id, before in row.baseline.open_ports.items():
            if before and (job := self._core.snapshot().job(row.release.namespace, job_id)):
                gates = await self._nodes.ports(job)
                if closed := [port for port in before if gates.get(port) is False]:
                    return ReleaseFailure(
                        cause="service", reason=describe_closed(job_id, closed), job_id=job_id
                    )
        return None

    async def _has_unreported_exit(self, row: StoredRelease) -> bool:
        release = row.release
        state = self._core.snapshot()
        if self._core.clock.now_ns() > release.modify_time + REPORT_TIMEOUT_S * SECOND:
            return False
        unconfirmed = [
            alloc
            for step in release.services
            if (job := state.job(release.namespace, step.job_id))
            for alloc in current_allocations(state, job)[:_MAX_QUERIED]
            if alloc.create_index > step.index and not alloc.deployment_id
            if alloc.client_status == "running"
        ]
        return await self._nodes.has_unreported_exit(unconfirmed)


def _is_still_updating(row: StoredRelease, state: Snapshot) -> bool:
    """Until then, errors can come from a restart, or from old code on a new schema. A worker can take hours to stop."""
    release = row.release
    unfinished = {step.job_id for step in release.steps if step.state != "ready"}
    return bool(
        unfinished
        and unfinished - workers_among(stack_jobs(state, release.namespace, release.stack))
    )
