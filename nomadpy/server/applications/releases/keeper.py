"""The leader duty that carries out releases. judging/ and steps.py make the decisions."""

import asyncio
import functools
from dataclasses import dataclass

from msgspec import UNSET
from msgspec.structs import replace

from nomadpy.feature_state.releases.commands import ReleaseObserve, ReleasesDelete
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.fsm.commands import JobDeregister, JobRegister
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.observations import MAX_OBSERVATIONS, OBSERVATIONS_FORMAT, Observation
from nomadpy.models.stacks.release import ReleaseEvidence, ReleaseFailure, StoredRelease
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    ValidationError,
)
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.applications.releases.judging.verdicts import Judgment, judge
from nomadpy.server.applications.releases.observing.controls import controls_for, running_controls
from nomadpy.server.applications.releases.observing.observer import Observer
from nomadpy.server.applications.releases.progress import Observed
from nomadpy.server.applications.releases.record import HistoryWrite, RecordEditor
from nomadpy.server.applications.releases.steps import Step, fail, next_step, with_verdict
from nomadpy.server.applications.releases.writes import propose_step
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.server.workloads.job_admission.namespace_rules import rule_errors
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values
from nomadpy.state.schema import ALLOCS, DEPLOYMENTS, EVALS, JOBS, SERVICES

log = logs.get(__name__)

_RECHECK_S = 0.5
_PAUSE_S_PER_JOB = 0.002
"""A review reads all of a release's jobs, so a large one lets more changes accumulate."""
_CLEANUP_S = 600
_JOB_PARTS = (ALLOCS.name, DEPLOYMENTS.name, EVALS.name, SERVICES.name)


@dataclass
class _Case:
    """One release's observer, and the judgment of its latest observation."""

    observer: Observer
    judgment: Judgment
    unstored: tuple[Observation, ...] = ()
    """The observations from before the cluster's upgrade was finalized, which a new leader has to repeat."""

    def evidence(self, row: StoredRelease) -> ReleaseEvidence:
        return replace(row.evidence, observations=(*self.unstored, *(row.observations or ())))


class ReleaseKeeper(Duty):
    """Runs a task for each unfinished release."""

    name = "release-keeper"
    tables = (RELEASES.name, *_JOB_PARTS)
    waits_for_restore = True

    def __init__(self, services: Services) -> None:
        self._services = services
        self._core = services.core
        self._submitted = asyncio.Event()
        self._followed: set[str] = set()
        self._wakeups: dict[tuple[str, str], asyncio.Event] = {}

    def changed(self, changes: ChangeSet) -> None:
        """Wake the releases of the jobs that changed."""
        if changes.command == "ReleaseWrite":
            self._submitted.set()
        if not self._wakeups:
            return
        for change in changes.changes:
            row = change.after
            if row is None or change.table not in _JOB_PARTS:
                continue
            if wakeup := self._wakeups.get((row.namespace, row.job_id)):
                wakeup.set()

    def stop(self) -> None:
        """See Duty."""
        self._followed.clear()
        self._wakeups.clear()

    async def run(self) -> None:
        """See Duty."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._clean_up(), name="release-cleanup")
            state = self._core.snapshot()
            # The previous leader may not have stopped the controls of a release that has ended.
            rows = [
                row for row in values(state.rows(RELEASES)) if running_controls(row.release, state)
            ]
            while True:
                self._submitted.clear()
                for row in (*rows, *select(self._core.snapshot().rows(RELEASES), "active", True)):
                    if row.release.id not in self._followed:
                        self._followed.add(row.release.id)
                        tasks.create_task(self._follow(row), name="release")
                rows = []
                await self._submitted.wait()

    async def _follow(self, first: StoredRelease) -> None:
        release_id = first.release.id
        wakeup = asyncio.Event()
        self._wakeups |= {
            (first.release.namespace, step.job_id): wakeup for step in first.release.services
        }
        case = _Case(Observer(self._services), judge(first.evidence))
        while True:
            row = self._core.snapshot().rows(RELEASES).get(release_id)
            wakeup.clear()
            try:
                if row is None or row.release.phase == "done":
                    await self._set_controls(first, is_needed=False)
                    break
                if await self._advance(row, case):
                    continue
            except ConflictError:
                wakeup.set()
            except NomadError as error:
                log.warning("failed to advance release", release_id=release_id, error=error.message)
            except Exception:
                # A bug that one stack triggers must not end the leader's other duties.
                log.exception("failed to advance release", release_id=release_id)
                await asyncio.sleep(30)
            await asyncio.sleep(_PAUSE_S_PER_JOB * len(first.release.services))
            await wait_at_most(wakeup, _RECHECK_S)
        self._followed.discard(release_id)
        self._wakeups = {key: event for key, event in self._wakeups.items() if event is not wakeup}

    @counted
    async def _advance(self, row: StoredRelease, case: _Case) -> bool:
        """Return whether the release has changed."""
        release = row.release
        is_judging = not (release.failure or case.judgment.verdict)
        if is_judging:
            await self._observe(row, case)
        await self._set_controls(row, is_needed=is_judging and case.judgment.needs_control)
        is_reported = release.phase == "verify" and await case.observer.is_up_to_date(row)
        state = self._core.snapshot()
        if (current := state.rows(RELEASES).get(release.id)) is None or current.release != release:
            return True
        row = replace(row, observations=UNSET)
        health = functools.partial(health_cache(self._services).of, state)
        variables = variable_reader(state, self._services.keyring)
        now_ns = self._core.clock.now_ns()
        observed = Observed(state, now_ns, health, variables, case.judgment, is_reported)
        step = next_step(row, observed)
        if step.row == row:
            return False
        try:
            await self._commit(state, row, step)
        except (InvalidRequestError, ValidationError) as error:
            if not step.starts:
                raise
            reason = f"A job can no longer be registered: {' '.join(error.message.split())}"
            failure = ReleaseFailure(cause="service", reason=reason, job_id=step.starts[0].job.id)
            await self._commit(state, row, fail(row, failure, observed))
        return True

    async def _observe(self, row: StoredRelease, case: _Case) -> None:
        evidence = case.evidence(row)
        is_in_doubt = bool(case.judgment.doubt)
        if observation := await case.observer.observe(row, evidence, is_in_doubt=is_in_doubt):
            if self._core.snapshot().log_format() < OBSERVATIONS_FORMAT:
                case.unstored = (*case.unstored, observation)[-MAX_OBSERVATIONS:]
            else:
                await self._core.propose(
                    ReleaseObserve(release_id=row.release.id, observation=observation)
                )
            stored = self._core.snapshot().rows(RELEASES).get(row.release.id)
            case.judgment = judge(case.evidence(stored or row))

    async def _set_controls(self, row: StoredRelease, *, is_needed: bool) -> None:
        core = self._core
        state = core.snapshot()
        running = running_controls(row.release, state)
        evaluation = functools.partial(
            new_evaluations.for_job, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        for job in () if is_needed else running:
            await core.propose(
                JobDeregister(
                    namespace=job.namespace,
                    job_id=job.id,
                    purge=True,
                    evaluation=evaluation(job, "job-deregister"),
                )
            )
        variables = variable_reader(state, self._services.keyring)
        for job in controls_for(row, state, variables) or () if is_needed else ():
            if state.job(job.namespace, job.id):
                continue
            try:
                _check_rules(core, state, job)
                await core.propose(JobRegister(job=job, evaluation=evaluation(job, "job-register")))
            except (InvalidRequestError, ValidationError) as error:
                # The release stays in doubt, so its verdict becomes unknown.
                log.warning("failed to start a control", job_id=job.id, error=error.message)

    async def _commit(self, state: Snapshot, before: StoredRelease, step: Step) -> None:
        is_storable = state.log_format() >= OBSERVATIONS_FORMAT
        row = with_verdict(step.row) if is_storable else step.row.updated(verdict=UNSET)
        step, release = step._replace(row=row), row.release
        for staged in step.starts:
            _check_rules(self._core, state, staged.job)
        has_result = release.status != before.release.status
        record = self._record(row) if has_result and release.number else None
        await propose_step(self._core, state, step, record)
        if has_result:
            log.info(
                "release has a result",
                namespace=release.namespace,
                stack=release.stack,
                number=release.number,
                status=release.status,
            )

    def _record(self, row: StoredRelease) -> HistoryWrite | None:
        """A damaged record must not keep a bad release in place."""
        try:
            editor = RecordEditor(self._services, row.release.namespace, row.release.stack)
        except (InvalidRequestError, NotFoundError) as error:
            log.warning(
                "failed to record a release's result",
                release_id=row.release.id,
                error=error.message,
            )
            return None
        editor.note_result(row)
        return editor.write()

    async def _clean_up(self) -> None:
        """Delete the releases of stacks that have been removed."""
        while True:
            await asyncio.sleep(_CLEANUP_S)
            try:
                if release_ids := _orphans(self._core.snapshot()):
                    await self._core.propose(ReleasesDelete(release_ids=release_ids))
            except NomadError as error:
                log.warning("failed to delete old releases", error=error.message)


def _check_rules(core: Core, state: Snapshot, job: Job) -> None:
    """Raise ValidationError if a job breaks its namespace's rules, which may have changed since it was admitted."""
    namespace = state.namespace(job.namespace)
    restrict = core.settings.restrict_privileged_ports
    if broken := namespace and rule_errors(job, namespace, restrict_privileged=restrict):
        raise ValidationError(format_errors(broken))


def _orphans(state: Snapshot) -> list[str]:
    jobs = select(state.rows(JOBS), "in_stack", True)
    stacks = {(job.namespace, (job.meta or {})[STACK_KEY]) for job in jobs}
    stored = (row.release for row in values(state.rows(RELEASES)))
    return sorted(
        release.id for release in stored if (release.namespace, release.stack) not in stacks
    )
