"""Store health changes in the replicated state, where events, blocking queries, metrics and the webhook pick them up.

The leader assesses and proposes, so the definition of health can change between releases without a new log format.
"""

import asyncio
import functools

import msgspec

from nomadpy.fsm.commands import JobHealthUpdate
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.health import HealthChange, HealthRecord, JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.workloads.health.assess import assess, record_of, size_of
from nomadpy.server.workloads.health.cache import HEALTH_INPUTS, LARGE, HealthCache, affected_jobs
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JobKey

log = logs.get(__name__)

BATCH_S = 0.5
"""The minimum time between rounds. A state that lasts less than this may not be recorded."""
PAUSE_FACTOR = 9
"""A slow round is followed by a pause this many times as long, so that health takes at most a tenth of the leader's time."""
MAX_PAUSE_S = 10.0
CHANGES_PER_ENTRY = 100


def change_of(snapshot: Snapshot, job: Job, health: JobHealth) -> HealthChange | None:
    """Return the change that brings a job's record up to date, or None if it already is."""
    known = record_of(snapshot, job)
    previous_state = ""
    if known is not None:
        if known.health == health and known.job_modify_index == job.job_modify_index:
            return None
        same_state = known.health.state == health.state
        previous_state = known.previous_state if same_state else known.health.state
    stored = snapshot.rows(schema.JOB_HEALTH).get((job.namespace, job.id))
    record = HealthRecord(
        namespace=job.namespace,
        job_id=job.id,
        parent_id=job.parent_id,
        job_create_index=job.create_index,
        job_modify_index=job.job_modify_index,
        health=health,
        previous_state=previous_state,
    )
    return HealthChange(record=record, replaces=0 if stored is None else stored.modify_index)


def purge_of(known: HealthRecord, now_ns: int) -> HealthChange:
    """Return the change that deletes the record of a job that no longer exists."""
    health = JobHealth(state=states.STOPPED, reason="purged", since=now_ns)
    record = msgspec.structs.replace(known, health=health, previous_state=known.health.state)
    return HealthChange(record=record, replaces=known.modify_index, purged=True)


def is_notable(known: HealthRecord | None, change: HealthChange) -> bool:
    """Whether the webhook reports a change. Child jobs report only failure, because their parent reports the rest."""
    record = change.record
    same_job = known is not None and known.job_create_index == record.job_create_index
    before = known.health.state if known is not None and same_job else ""
    if record.health.state == before or (change.purged and before in states.FINISHED):
        return False
    return not record.parent_id or record.health.state == states.FAILED


class HealthRecorder(Duty):
    """Assesses the jobs that changed, and proposes the differences in batches."""

    name = "job-health"
    tables = (*HEALTH_INPUTS, schema.CLUSTER.name)

    def __init__(self, core: Core, cache: HealthCache, run_blocking: RunBlocking) -> None:
        self._core = core
        self.cache = cache
        self._checks = core.extensions.health_checks
        self._run_blocking = run_blocking
        self._dirty: dict[JobKey, None] = {}
        self._rechecks: dict[JobKey, int] = {}
        self._scanned = False
        self._wake = asyncio.Event()
        self._round = asyncio.Lock()

    def changed(self, changes: ChangeSet) -> None:
        """Mark the affected jobs."""
        snapshot = self._core.snapshot()
        self._dirty.update(dict.fromkeys(affected_jobs(changes, snapshot)))
        if self._dirty or not self._scanned:
            self._wake.set()

    def stop(self) -> None:
        """Forget the pending work. The next leader assesses every job."""
        self._dirty, self._rechecks, self._scanned = {}, {}, False

    async def run(self) -> None:
        """Record changes until canceled."""
        clock = self._core.clock
        pause_s = BATCH_S
        while True:
            await asyncio.sleep(pause_s)
            self._wake.clear()
            started_s = clock.monotonic()
            try:
                await self.flush()
            except NomadError as error:
                log.warning("failed to record job health", error=error.message)
            pause_s = min(max(BATCH_S, (clock.monotonic() - started_s) * PAUSE_FACTOR), MAX_PAUSE_S)
            if self._dirty:
                continue
            due_ns = min(self._rechecks.values(), default=0)
            await wait_at_most(self._wake, (due_ns - clock.now_ns()) / 1e9 if due_ns else None)

    async def flush(self) -> None:
        """Record every change up to now. Raises NomadError, in which case the next call tries again."""
        async with self._round:
            if not self._scanned:
                await self._mark_all()
            now_ns = self._core.clock.now_ns()
            due = [key for key, due_ns in self._rechecks.items() if due_ns <= now_ns]
            keys, self._dirty = [*self._dirty, *(k for k in due if k not in self._dirty)], {}
            try:
                if keys:
                    await self._record(keys)
            except BaseException:
                self._dirty.update(dict.fromkeys(keys))
                raise

    async def keep_result(self, key: JobKey) -> None:
        """Record a finished run as its parent's last run, before it is stopped or purged. Raises NomadError."""
        snapshot = self._core.snapshot()
        job = snapshot.job(*key)
        if job is None or not job.parent_id or job.status != "dead":
            return
        parent = snapshot.rows(schema.JOB_HEALTH).get((job.namespace, job.parent_id))
        last_run = parent.health.last_run if parent else None
        if last_run is None or last_run.create_index < job.create_index:
            await self.flush()

    async def _mark_all(self) -> None:
        snapshot = self._core.snapshot()
        for table in (snapshot.rows(schema.JOBS), snapshot.rows(schema.JOB_HEALTH)):
            async for key in in_steps(table.keys()):
                self._dirty[key] = None
        self._scanned = True

    @counted
    async def _record(self, keys: list[JobKey]) -> None:
        changes: list[HealthChange] = []
        async for key in in_steps(keys):
            if change := await self._change(key):
                changes.append(change)
            if len(changes) == CHANGES_PER_ENTRY:
                await self._propose(changes)
                changes = []
        if changes:
            await self._propose(changes)

    async def _change(self, key: JobKey) -> HealthChange | None:
        core = self._core
        snapshot, now_ns = core.snapshot(), core.clock.now_ns()
        job, known = snapshot.job(*key), snapshot.rows(schema.JOB_HEALTH).get(key)
        self._rechecks.pop(key, None)
        if job is None:
            change = None if known is None else purge_of(known, now_ns)
        else:
            try:
                if size_of(snapshot, job) > LARGE:
                    work = functools.partial(assess, snapshot, job, now_ns, self._checks)
                    health, recheck_ns = await self._run_blocking(work)
                else:
                    health, recheck_ns = self.cache.assessment(snapshot, job)
            except Exception:
                # A bug that one job triggers must not stop the leader's other duties.
                log.exception("failed to assess job health", namespace=key[0], job_id=key[1])
                return None
            if recheck_ns:
                self._rechecks[key] = recheck_ns
            change = change_of(snapshot, job, health)
        if change is None or core.settings.health_webhook is None or not is_notable(known, change):
            return change
        return msgspec.structs.replace(change, event_id=core.entropy.uuid())

    async def _propose(self, changes: list[HealthChange]) -> None:
        settings = self._core.settings
        webhook = settings.health_webhook
        await self._core.propose(
            JobHealthUpdate(
                changes=changes,
                region=settings.region,
                max_backlog=0 if webhook is None else webhook.max_backlog,
            )
        )


def health_cache(services: Services) -> HealthCache:
    """Return the job health that reads share with the leader's recorder."""
    return services.duties.of(HealthRecorder).cache
