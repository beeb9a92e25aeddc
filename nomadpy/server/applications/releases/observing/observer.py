"""Query the nodes about one release, round by round."""

import asyncio
import functools
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from nomadpy.feature_state.releases.release_trials import trials_of
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.network.ingress import Route
from nomadpy.models.stacks.observations import (
    ControlState,
    Observation,
    PageCheck,
    Tally,
    TrialCheck,
)
from nomadpy.models.stacks.release import ReleaseEvidence, StoredRelease
from nomadpy.models.stacks.verdict import REPORT_TIMEOUT_S
from nomadpy.models.stacks.watch import watch_s_of
from nomadpy.runtime.units import SECOND
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.applications.releases.judging.statuses import (
    GATEWAY_ERRORS,
    RESPONSE_S,
    STARTING_S,
    is_error,
)
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.observing.controls import controls_for, running_controls
from nomadpy.server.applications.releases.observing.crashes import crashes_of
from nomadpy.server.applications.releases.observing.disturbances import disturbance, stopped_service
from nomadpy.server.applications.releases.observing.tallies import tallies_of
from nomadpy.server.applications.releases.observing.trials import (
    check_pages,
    is_ready,
    serving_instances,
)
from nomadpy.server.applications.releases.ordering import has_instances
from nomadpy.server.applications.releases.pages import moved_urls, pages_of, with_current_routes
from nomadpy.server.applications.releases.progress import current_allocations, is_serving
from nomadpy.server.applications.releases.roles import workers_among
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.health.recorder import health_cache

_INTERVAL_S = 2.0
_WATCH_ROUNDS = 250
"""A long watch has a longer interval, so that its observations fit even if doubt doubles their rate."""
_CHECKED_INSTANCES = 3
_QUERIED_INSTANCES = 5
_HANDOVER_POLLS = 100
_PROXY_UPDATE_S = 0.2
"""How long the proxies between services get to drop an instance. The probe itself waits for the ingress."""


class Observer:
    """Follows one release. It remembers nothing that a new leader could not find out again."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._core = services.core
        self._nodes = NodeQueries(services)
        self._last_round: tuple[object, float] = (None, 0.0)
        self._cursor_ns = 0
        self._idle_control: ControlState | None = None
        self._retired: list[str] | None = None

    async def observe(
        self, row: StoredRelease, evidence: ReleaseEvidence, *, is_in_doubt: bool
    ) -> Observation | None:
        """Return the next observation if one is due."""
        release = row.release
        state = self._core.snapshot()
        jobs = stack_jobs(state, release.namespace, release.stack)
        unfinished = {step.job_id for step in release.steps if step.state != "ready"}
        # While a service updates, errors can come from a restart, or from old code on a new schema. A worker can take hours to stop.
        if unfinished and unfinished - _unchecked_workers(row, jobs):
            return await self._observe_trials(row, jobs) if row.trials else None
        interval_s = max(_INTERVAL_S, watch_s_of(jobs) / _WATCH_ROUNDS) / (2 if is_in_doubt else 1)
        if not (row.has_evidence_to_watch and self._is_due(release.phase, interval_s)):
            return None
        await self._await_handover(row)
        earlier = [entry for entry in evidence.observations if entry.stage != "trial"]
        if not self._cursor_ns and earlier and earlier[-1].stage == "watch":
            # A new leader also counts the requests that were served while nobody watched.
            self._cursor_ns = earlier[-1].time
        return await self._observe_stack(row, list(filter(has_instances, jobs)), earlier)

    async def is_up_to_date(self, row: StoredRelease) -> bool:
        """Whether the state shows every exit of a new task without a deployment. A busy node reports one seconds later."""
        release = row.release
        state = self._core.snapshot()
        if self._core.clock.now_ns() > release.modify_time + REPORT_TIMEOUT_S * SECOND:
            return True
        unconfirmed = [
            alloc
            for step in release.services
            if (job := state.job(release.namespace, step.job_id))
            for alloc in current_allocations(state, job)[:_QUERIED_INSTANCES]
            if alloc.create_index > step.index and not alloc.deployment_id
            if alloc.client_status == "running"
        ]
        return not await self._nodes.has_unreported_exit(unconfirmed)

    def _is_due(self, subject: object, interval_s: float) -> bool:
        now_s = self._core.clock.monotonic()
        if subject == self._last_round[0] and now_s < self._last_round[1] + interval_s:
            return False
        self._last_round = (subject, now_s)
        return True

    async def _observe_trials(self, row: StoredRelease, jobs: Sequence[Job]) -> Observation | None:
        """Check the instances that wait for requests, or else the oldest new one."""
        state, now_ns = self._core.snapshot(), self._core.clock.now_ns()
        routes = self._nodes.routes(jobs)
        trials, workers = trials_of(row), _unchecked_workers(row, jobs)
        changes = [
            step
            for step in row.release.services
            if step.changed and step.index and not step.is_migration and step.job_id not in workers
        ]
        held = {job for job, found in trials.items() if found.trial.state == "checking"}
        exposed = {s.job_id for s in changes if s.job_id not in held or s.state != "started"}
        checks, probes, all_new, all_old = {}, [], [], []
        for job in jobs:
            found = trials.get(job.id)
            if not found or found.step.state != "started" or found.trial.state == "failed":
                continue
            live = (
                a
                for a in current_allocations(state, job)
                if a.client_status in ("pending", "running")
            )
            new = sorted(filter(found.is_new, live), key=lambda alloc: alloc.create_index)
            old = [alloc for alloc in serving_instances(state, job) if not found.is_new(alloc)]
            waiting = list(filter(found.withholds, new))
            pages = with_current_routes(found.trial.pages, job, routes)
            if not (new and all(is_ready(state, alloc, list(pages), now_ns) for alloc in waiting)):
                if found.trial.state != "comparing":
                    continue
                waiting = []
            elif old:
                # Instances that start after a passed trial get requests unchecked, and may still be starting.
                probes.append((waiting[:_CHECKED_INSTANCES] or new[:1], old[0], pages))
            checks[job.id] = TrialCheck(
                state=found.trial.state,
                waiting_index=max((alloc.create_index for alloc in waiting), default=0),
                has_old_instance=bool(old),
                is_alone=exposed <= {job.id},
            )
            all_new += new
            all_old += old
        compared = {job for job, check in checks.items() if check.state == "comparing"}
        is_urgent = compared or any(found.trial.reason for found in trials.values())
        if not (checks and self._is_due(checks, _INTERVAL_S / (2 if is_urgent else 1))):
            return None
        # A new instance of a sticky service gets only the visitors who have yet to log in, so it has more client errors.
        sticky = {route.service for route in routes if route.sticky}
        tallies, failing = await asyncio.gather(
            self._tallies(
                [route for route in routes if compared.intersection(route.jobs)],
                {alloc.id: alloc.job_id for alloc in (*all_new, *all_old)},
                all_old,
                lambda service, _path: service not in sticky,
            ),
            asyncio.gather(*(check_pages(self._nodes, *probe) for probe in probes)),
        )
        now_ns = self._core.clock.now_ns()
        return Observation(
            time=now_ns,
            stage="trial",
            tallies=tallies,
            pages=tuple(page for pages in failing for page in pages),
            trials=checks,
            updating=tuple(step.job_id for step in changes if step.state == "started"),
            disturbance=disturbance(row, self._core.snapshot(), now_ns, all_old),
        )

    async def _observe_stack(
        self, row: StoredRelease, jobs: Sequence[Job], earlier: Sequence[Observation]
    ) -> Observation:
        release, baseline = row.release, row.baseline
        state = self._core.snapshot()
        routes = self._nodes.routes(jobs)
        controls = running_controls(release, state)
        old = [alloc for job in controls for alloc in current_allocations(state, job)]
        owners = {alloc.id: job.id for job in jobs for alloc in current_allocations(state, job)}
        owners |= {alloc.id: alloc.job.parent_id for alloc in old if alloc.job} | {"": ""}
        # Client errors are intended if a middleware asks for a password, or a rollback removes newer pages.
        lenient = {
            r.service for r in routes if r.middleware or release.rollback_to or (old and r.sticky)
        }
        watched = [route for route in routes if route.service in baseline.traffic]

        def counts_client_errors(service: str, path: str) -> bool:
            return service not in lenient and path in baseline.traffic[service].working_paths

        errors, tallies, closed_ports, experiments = await asyncio.gather(
            self._url_errors(row, jobs),
            self._tallies(watched, owners, old, counts_client_errors),
            self._closed_ports(row),
            asyncio.gather(*(self._check_control(row, job, routes) for job in controls)),
        )
        state, now_ns = self._core.snapshot(), self._core.clock.now_ns()
        steady = [job for job in jobs if job.id in baseline.steady_jobs]
        health_of = functools.partial(health_cache(self._services).of, state)
        # Until the rollout ends, a task may crash because another is still starting.
        since_ns = next((entry.time for entry in earlier if entry.stage != "rollout"), now_ns)
        known = {(c.instance, c.time, c.is_final) for entry in earlier for c in entry.crashes}
        changed = {step.job_id for step in release.services if step.changed}
        suspects = [
            job
            for job in jobs
            if job.id in baseline.steady_jobs or (job.id in changed and job.type == "service")
        ]
        crashes = (c for job in suspects for c in crashes_of(state, job, since_ns, health_of))
        routed = {job_id for route in routes for job_id in route.jobs}
        observation = Observation(
            time=now_ns,
            stage=release.phase,
            watch_s=watch_s_of(jobs),
            tallies=tallies,
            pages=tuple(page for pages in experiments for page in pages or ()),
            failing_urls={
                url: status for url, (status, share) in (errors or {}).items() if share == 1
            },
            url_errors={url: share for url, (_, share) in (errors or {}).items()},
            is_blind=errors is None,
            crashes=tuple(c for c in crashes if (c.instance, c.time, c.is_final) not in known),
            closed_ports=closed_ports,
            unhealthy=tuple(
                job.id
                for job in steady
                if job.type == "service" and release.phase == "watch"
                if not is_serving(state, job.namespace, job.id)
            ),
            disturbance=disturbance(row, state, now_ns, old),
            stopped=stopped_service(row, state, earlier[-1].time if earlier else now_ns),
            has_backend_control=any(job.parent_id not in routed for job in controls),
        )
        if controls:
            return replace(observation, control="starting" if None in experiments else "serving")
        if self._idle_control is None:
            possible = controls_for(row, state, variable_reader(state, self._services.keyring))
            self._idle_control = (
                "impossible" if possible is None else "none" if possible else "needless"
            )
        return replace(observation, control=self._idle_control)

    async def _check_control(
        self, row: StoredRelease, control: Job, routes: Sequence[Route]
    ) -> list[PageCheck] | None:
        """Return the pages that fail on a new instance, or None while the control is starting."""
        state = self._core.snapshot()
        job = state.job(control.namespace, control.parent_id)
        if job is None or not is_serving(state, control.namespace, control.id):
            return None
        old = max(current_allocations(state, control), key=lambda alloc: alloc.create_index)
        front_pages = [page for page in pages_of(job, routes, ()) if not page.may_be_unused]
        known = row.trials[job.id].pages if job.id in row.trials else ()
        pages = with_current_routes(known or front_pages, job, routes)
        if self._core.clock.now_ns() < old.create_time + STARTING_S * SECOND:
            statuses = await self._nodes.page_statuses(old, list(pages.values()), RESPONSE_S)
            if GATEWAY_ERRORS.intersection(statuses.values()) or (pages and not statuses):
                return None
        if new := serving_instances(state, job):
            return await check_pages(self._nodes, new[:_CHECKED_INSTANCES], old, pages)
        if is_serving(state, job.namespace, job.id):
            return []
        return [PageCheck(job_id=job.id, page="The health check", new_status=503, old_status=200)]

    async def _tallies(
        self,
        routes: Sequence[Route],
        owners: dict[str, str],
        old: Sequence[Allocation],
        counts_client_errors: Callable[[str, str], bool],
    ) -> tuple[Tally, ...]:
        if not (routes and self._cursor_ns):
            self._cursor_ns = self._core.clock.now_ns() if routes else 0
            return ()
        services = sorted({route.service for route in routes})
        listed = await self._nodes.requests(routes[0].namespace, services, self._cursor_ns)
        self._cursor_ns = int(listed.cursor)
        return tallies_of(listed.requests, owners, {a.id for a in old}, counts_client_errors)

    async def _url_errors(
        self, row: StoredRelease, jobs: Sequence[Job]
    ) -> dict[str, tuple[int, float]] | None:
        """Return the status and the share of each URL's errors, or None if no node responds. Removed URLs are left out."""
        checked = row.release.checked_urls
        current = dict.fromkeys(self._nodes.urls(jobs) if checked else ())
        moved = moved_urls(row.baseline.served_urls, checked, current)
        if not (urls := [url for url in (*checked, *moved) if url in current]):
            return {}
        served = {*row.baseline.served_urls, *moved} - self._nodes.urls_with_middleware(jobs)
        if not (statuses := await self._nodes.statuses(urls, self._retired or (), RESPONSE_S)):
            return None
        return {
            url: (max(failed, key=GATEWAY_ERRORS.__contains__), len(failed) / len(seen))
            for url, seen in statuses.items()
            if (failed := [s for s in seen if is_error(s, counts_client_errors=url in served)])
        }

    async def _closed_ports(self, row: StoredRelease) -> dict[str, tuple[str, ...]]:
        closed = {}
        for job_id, before in row.baseline.open_ports.items():
            job = self._core.snapshot().job(row.release.namespace, job_id)
            if before and job and row.release.phase == "verify":
                gates = await self._nodes.ports(job)
                closed[job_id] = tuple(port for port in before if gates.get(port) is False)
        return {job_id: ports for job_id, ports in closed.items() if ports}

    async def _await_handover(self, row: StoredRelease) -> None:
        """Wait until the replaced instances get no new requests, or they would vouch for the release."""
        release = row.release
        if self._retired is not None or release.phase == "watch" or not release.checked_urls:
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
        self._cursor_ns = 0


def _unchecked_workers(row: StoredRelease, jobs: Sequence[Job]) -> set[str]:
    """Leave out the workers on trial. One that serves a page on an undeclared port waits for its check, like any service."""
    on_trial = {job_id for job_id, trial in row.trials.items() if trial.state != "passed"}
    return workers_among(jobs) - on_trial
