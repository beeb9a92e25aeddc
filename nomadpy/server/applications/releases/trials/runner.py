"""Carry out a release's trials: check the pages of new instances, and then compare their real requests with the old ones'.

The state machine keeps requests from an instance that has not passed (state/tables/release_trials.py), and `deployment_gate`
keeps its deployment from going on.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.feature_state.releases.release_trials import JobTrial, Trials, trials_of
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.network.ingress import Route
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.stacks.release import ServiceRollout, StoredRelease, TrafficBaseline
from nomadpy.models.stacks.trial import Page, Trial
from nomadpy.models.stacks.verdict import RECOVERY_S
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.disturbances import disturbance
from nomadpy.server.applications.releases.judging import (
    RESPONSE_S,
    Evidence,
    has_too_many_errors,
)
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.applications.releases.pages import (
    targets_of,
    with_current_routes,
)
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.server.applications.releases.roles import workers_among
from nomadpy.server.applications.releases.trials import comparison
from nomadpy.server.applications.releases.trials.page_checks import Doubt, Patience, doubt_of, fails
from nomadpy.server.applications.releases.trials.planning import serving_instances
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.extensions import Hold
from nomadpy.server.workloads.deployments.progress import is_healthy
from nomadpy.state.engine.snapshot import Snapshot

_CHECKED_INSTANCES = 3
_RECHECK_S = 1.0
_ADMITTED_RECHECK_S = 2.0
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


class _Context(NamedTuple):
    """What one step of a trial depends on.

    - peers_are_updating: another of the release's services is being replaced, and this one may need its new version.
    - is_alone: no other service's new version gets requests, so none can be what breaks the old instances.
    """

    row: StoredRelease
    state: Snapshot
    found: JobTrial
    job: Job
    routes: list[Route]
    peers_are_updating: bool
    is_alone: bool

    def instances(self) -> tuple[list[Allocation], list[Allocation]]:
        """Return the new instances that are starting or running, and the old ones that serve."""
        live = [
            alloc
            for alloc in current_allocations(self.state, self.job)
            if alloc.client_status in ("pending", "running") and self.found.is_new(alloc)
        ]
        serving = serving_instances(self.state, self.job)
        return live, [alloc for alloc in serving if not self.found.is_new(alloc)]


class TrialRunner:
    """Carries out one release's trials. A new leader starts their timers over."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._nodes = NodeQueries(services)
        self._jobs: dict[str, _JobRunner] = {}

    async def advance(self, row: StoredRelease) -> Evidence:
        """Query the nodes if that is due, and return what has changed."""
        state = self._services.core.snapshot()
        release = row.release
        running = {
            job_id: found
            for job_id, found in trials_of(row).items()
            if found.step.state == "started" and found.trial.state != "failed"
        }
        if release.phase != "rollout" or not running:
            return Evidence()
        jobs = stack_jobs(state, release.namespace, release.stack)
        routes = self._nodes.routes(jobs)
        for job_id in running:
            self._jobs.setdefault(job_id, _JobRunner(self._services))
        changes = _service_changes(row, jobs)
        contexts = [
            _Context(
                row,
                state,
                running[job.id],
                job,
                routes,
                peers_are_updating=any(self._waits_for(job.id, step) for step in changes),
                is_alone=not any(
                    step.job_id != job.id and _is_exposed(row, step) for step in changes
                ),
            )
            for job in jobs
            if job.id in running
        ]
        results = await asyncio.gather(
            *(self._jobs[context.job.id].advance(context) for context in contexts)
        )
        runners = self._jobs.values()
        return Evidence(
            trials={
                context.job.id: trial for context, trial in zip(contexts, results, strict=True)
            },
            is_outage=any(runner.saw_outage for runner in runners),
            notes=tuple(runner.note for runner in runners if runner.note),
        )

    def _waits_for(self, job_id: str, other: ServiceRollout) -> bool:
        """Whether a job's problems may end once another is updated. Two jobs with a problem must not wait for each other."""
        if other.job_id == job_id or other.state != "started":
            return False
        peer = self._jobs.get(other.job_id)
        if peer is None or not (peer.seems_worse or peer.doubt):
            return True
        return peer.is_starting and not self._jobs[job_id].is_starting


class _JobRunner:
    """One job's trial."""

    def __init__(self, services: Services) -> None:
        self._clock = services.core.clock
        self._nodes = NodeQueries(services)
        self._patience = Patience()
        self.doubt: Doubt | None = None
        self._next_check_s = 0.0
        self._checked_ids: list[str] = []
        self._samples: list[comparison.Sample] = []
        self._compared_since_s = 0.0
        self._next_sample_s = 0.0
        self._cursor_ns = 0
        self.seems_worse = False
        self.saw_outage = False
        self.note = ""

    @property
    def is_starting(self) -> bool:
        """Whether its new instance returns only gateway errors."""
        return self.doubt is not None and self.doubt.kind == "starting"

    async def advance(self, context: _Context) -> Trial:
        """Return the trial's next value."""
        trial = await self._check_pages(context)
        if trial == context.found.trial and trial.state == "comparing":
            return await self._compare(context)
        return trial

    async def _check_pages(self, context: _Context) -> Trial:
        """Check the instances that wait for requests. Otherwise keep checking one that has them, which reveals an outage."""
        trial = context.found.trial
        new, old = context.instances()
        waiting = list(filter(context.found.withholds, new))
        pages = with_current_routes(trial.pages, context.job, context.routes)
        if not all(self._is_ready(context.state, alloc, list(pages)) for alloc in waiting):
            return trial
        # Instances that start after a passed trial get requests unchecked, and may still be starting.
        checked = waiting[:_CHECKED_INSTANCES] or sorted(new, key=lambda a: a.create_index)[:1]
        checked_ids = [alloc.id for alloc in checked]
        is_due = self._clock.monotonic() >= self._next_check_s or checked_ids != self._checked_ids
        if not (checked and is_due):
            return trial
        self._checked_ids = checked_ids
        doubt = await self._doubt(checked, old[0], pages) if old else None
        if doubt and doubt.kind == "outage" and self._is_excused(context, doubt, waiting):
            doubt = None
        self._next_check_s = self._clock.monotonic() + (
            _RECHECK_S if doubt else _ADMITTED_RECHECK_S
        )
        self.doubt = doubt
        if doubt:
            return self._with_doubt(context, doubt)
        self._patience.reset()
        return _admit(trial, waiting) if waiting else replace(trial, reason="")

    def _is_excused(self, context: _Context, doubt: Doubt, waiting: Sequence[Allocation]) -> bool:
        """Whether to go on although a page fails on both versions."""
        if context.peers_are_updating:
            return False
        if context.found.trial.state == "checking":
            # Until a new instance has been seen working, the release itself may be what broke the old ones.
            return not context.is_alone
        # A later instance may still be starting.
        if waiting and not self._patience.has_run_out(doubt, self._clock.monotonic()):
            return False
        self.saw_outage |= context.is_alone
        return True

    def _is_ready(self, state: Snapshot, alloc: Allocation, pages: Sequence[Page]) -> bool:
        """Whether an instance's own checks pass, so that it would get requests by now."""
        if alloc.client_status != "running":
            return False
        if pages and len(targets_of(state, alloc, pages)) == len(pages):
            return True
        is_overdue = self._clock.now_ns() > alloc.modify_time + _REGISTRATION_NS
        return is_healthy(alloc) and (is_overdue or not pages)

    async def _doubt(
        self, new: Sequence[Allocation], old: Allocation, pages: Mapping[Page, Page]
    ) -> Doubt | None:
        replies = await asyncio.gather(
            *(self._nodes.page_statuses(alloc, list(pages), RESPONSE_S) for alloc in new)
        )
        failing = {
            pages[page]: status
            for reply in replies
            for page, status in reply.items()
            if fails(page, status)
        }
        before = await self._nodes.page_statuses(old, list(failing), RESPONSE_S)
        return doubt_of((page, failing[page], status) for page, status in before.items())

    def _with_doubt(self, context: _Context, doubt: Doubt) -> Trial:
        trial = replace(context.found.trial, reason=doubt.describe(context.job.id))
        if context.peers_are_updating:
            self._patience.reset()
            return trial
        is_disturbed = disturbance(context.row, context.state, self._clock.now_ns())
        extra_s = RECOVERY_S if is_disturbed else 0
        if not self._patience.has_run_out(doubt, self._clock.monotonic(), extra_s):
            return trial
        return _fail(trial, trial.reason)

    async def _compare(self, context: _Context) -> Trial:
        trial = context.found.trial
        if not self._cursor_ns or (self.seems_worse and context.peers_are_updating):
            self._start_comparison()
        if self._clock.monotonic() < self._next_sample_s:
            return trial
        new, old = context.instances()
        await self._sample(context, new, old)
        elapsed_s = self._clock.monotonic() - self._compared_since_s
        result = comparison.compare(self._samples, context.job.id, elapsed_s)
        if result.verdict == "wait" or (result.verdict == "same" and trial.reason and old):
            return trial
        if result.verdict == "worse":
            self.seems_worse = True
            if context.peers_are_updating:
                return trial
            if not disturbance(context.row, context.state, self._clock.now_ns(), old):
                return _fail(trial, result.reason)
        self.seems_worse = False
        self.saw_outage |= context.is_alone and self._old_instances_fail(context)
        self.note = comparison.remark(self._samples, context.job.id)
        return replace(trial, state="warming" if trial.is_slow_to_start else "passed")

    def _start_comparison(self) -> None:
        self._samples = []
        self._cursor_ns = self._clock.now_ns()
        self._compared_since_s = self._clock.monotonic()
        self._next_sample_s = self._compared_since_s + _RECHECK_S

    async def _sample(
        self, context: _Context, new: Sequence[Allocation], old: Sequence[Allocation]
    ) -> None:
        routed = {route.service for route in context.routes if context.job.id in route.jobs}
        listed = await self._nodes.requests(context.job.namespace, sorted(routed), self._cursor_ns)
        self._cursor_ns = int(listed.cursor)
        self._next_sample_s = self._clock.monotonic() + _RECHECK_S
        self._samples += comparison.samples_of(
            listed.requests,
            {alloc.id for alloc in new},
            {alloc.id for alloc in old},
            {route.service for route in context.routes if route.sticky},
        )
        del self._samples[: -comparison.MAX_REQUESTS]

    def _old_instances_fail(self, context: _Context) -> bool:
        traffic = context.row.baseline.traffic
        baselines = (traffic[name] for name in context.found.trial.compared if name in traffic)
        baseline = max(baselines, key=lambda entry: entry.error_ratio, default=TrafficBaseline())
        errors = [sample.is_server_error for sample in self._samples if not sample.is_new]
        return has_too_many_errors(baseline, len(errors), sum(errors))


def _admit(trial: Trial, allocs: Sequence[Allocation]) -> Trial:
    """Let some instances get requests."""
    is_slow = trial.is_slow_to_start or bool(trial.reason)
    index = max(alloc.create_index for alloc in allocs)
    trial = replace(trial, admitted_index=index, is_slow_to_start=is_slow, reason="")
    if trial.state != "checking":
        return trial
    if trial.compared:
        return replace(trial, state="comparing")
    return replace(trial, state="warming" if is_slow else "passed")


def _fail(trial: Trial, reason: str) -> Trial:
    """During the comparison, the old instances can still take all requests."""
    admitted_index = 0 if trial.state == "comparing" else trial.admitted_index
    return replace(trial, state="failed", reason=reason, admitted_index=admitted_index)


def _service_changes(row: StoredRelease, jobs: Sequence[Job]) -> list[ServiceRollout]:
    """Return the steps that have begun to change a service which requests may need."""
    workers = workers_among(jobs)
    return [
        step
        for step in row.release.services
        if step.changed and step.index and not step.is_migration and step.job_id not in workers
    ]


def _is_exposed(row: StoredRelease, step: ServiceRollout) -> bool:
    """Whether a job's new version may be getting requests."""
    trial = row.trials.get(step.job_id)
    return trial is None or trial.state != "checking" or step.state != "started"
