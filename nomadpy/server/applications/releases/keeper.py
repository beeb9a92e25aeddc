"""The leader duty that carries out releases. steps.py makes the decisions."""

import asyncio
import functools

from nomadpy.feature_state.releases.commands import ReleasesDelete
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.release import ReleaseFailure, StoredRelease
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
from nomadpy.server.applications.releases.evidence import EvidenceCollector
from nomadpy.server.applications.releases.progress import Observed
from nomadpy.server.applications.releases.record import HistoryWrite, RecordEditor
from nomadpy.server.applications.releases.steps import Step, fail, next_step
from nomadpy.server.applications.releases.writes import propose_step
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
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
            while True:
                self._submitted.clear()
                for row in select(self._core.snapshot().rows(RELEASES), "active", True):
                    if row.release.id not in self._followed:
                        self._followed.add(row.release.id)
                        tasks.create_task(self._follow(row), name="release")
                await self._submitted.wait()

    async def _follow(self, first: StoredRelease) -> None:
        release_id = first.release.id
        wakeup = asyncio.Event()
        self._wakeups |= {
            (first.release.namespace, step.job_id): wakeup for step in first.release.services
        }
        collector = EvidenceCollector(self._services)
        while (
            row := self._core.snapshot().rows(RELEASES).get(release_id)
        ) and row.release.phase != "done":
            wakeup.clear()
            try:
                if await self._advance(row, collector):
                    continue
            except ConflictError:
                wakeup.set()
            except NomadError as error:
                log.warning("failed to advance release", release_id=release_id, error=error.message)
            except Exception:
                # A bug that one stack triggers must not end the leader's other duties.
                log.exception("failed to advance release", release_id=release_id)
                await asyncio.sleep(30)
            await asyncio.sleep(_PAUSE_S_PER_JOB * len(row.release.services))
            await wait_at_most(wakeup, _RECHECK_S)
        self._followed.discard(release_id)
        self._wakeups = {key: event for key, event in self._wakeups.items() if event is not wakeup}

    @counted
    async def _advance(self, row: StoredRelease, collector: EvidenceCollector) -> bool:
        """Return whether the release has changed."""
        evidence = await collector.collect(row)
        state = self._core.snapshot()
        if state.rows(RELEASES).get(row.release.id) is not row:
            return True
        health = functools.partial(health_cache(self._services).of, state)
        variables = variable_reader(state, self._services.keyring)
        observed = Observed(state, self._core.clock.now_ns(), health, variables, evidence)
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

    async def _commit(self, state: Snapshot, before: StoredRelease, step: Step) -> None:
        release = step.row.release
        namespace = state.namespace(release.namespace)
        restrict = self._core.settings.restrict_privileged_ports
        for staged in step.starts:
            broken = namespace and rule_errors(staged.job, namespace, restrict_privileged=restrict)
            if broken:
                raise ValidationError(format_errors(broken))
        has_result = release.status != before.release.status
        changes_history = has_result or step.row.fallback != before.fallback
        record = self._record(step.row) if changes_history and release.number else None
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


def _orphans(state: Snapshot) -> list[str]:
    jobs = select(state.rows(JOBS), "in_stack", True)
    stacks = {(job.namespace, (job.meta or {})[STACK_KEY]) for job in jobs}
    stored = (row.release for row in values(state.rows(RELEASES)))
    return sorted(
        release.id for release in stored if (release.namespace, release.stack) not in stacks
    )
