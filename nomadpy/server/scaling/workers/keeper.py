"""The leader loop that scales each job's workers, and moves the runs that no submission or result will move."""

import asyncio

from nomadpy.feature_state import warm_runs
from nomadpy.feature_state.warm_runs import WORKERS, WarmQueueAdvance
from nomadpy.fsm.commands import AllocTransition, JobDeregister, JobRegister
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import Worker, runs_workers, workers_of
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.scaling.workers.pool import Demand, Pool, needed_workers, runnable
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.runs.cancellation import cancel_runs
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values
from nomadpy.state.schema import JOBS, RUNS, JobKey
from nomadpy.state.tables.runs import is_worker_lost

log = logs.get(__name__)

MIN_INTERVAL_S = 0.25
MAX_INTERVAL_S = 1.0
"""How often the loop looks for lost and idle workers. It sleeps while no job has any."""
REPLACE_AFTER_S = 2.0
"""How long a worker that must restart can take to finish its runs, before another starts in its place."""
_RESUMED_PER_ENTRY = 500


class WorkerKeeper(Duty):
    """Its timers start over on a new leader, which only keeps workers and delays retries a little longer."""

    name = "worker-keeper"
    tables = (JOBS.name, RUNS.name, WORKERS.name)
    waits_for_restore = True

    def __init__(self, core: Core) -> None:
        self._core = core
        self._wake = asyncio.Event()
        self._demands: dict[JobKey, Demand] = {}
        self._most_runs: dict[JobKey, int] = {}
        """The highest number of unfinished runs since the last round. Short runs come and go between rounds."""
        self._delayed_s: dict[tuple[str, int], float] = {}
        """By run and execution, when its retry delay ends."""
        self._leaving_s: dict[str, float] = {}
        """By session, when a worker was first seen waiting for its runs to restart."""

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        for change in changes.changes:
            row = change.before if change.after is None else change.after
            if change.table == RUNS.name:
                if row.warm is not None and (change.before is None or change.before.hold):
                    job = (row.run.namespace, row.run.job_id)
                    runs = runnable(self._core.snapshot(), job)
                    self._most_runs[job] = max(self._most_runs.get(job, 0), runs)
                    self._wake.set()
            elif change.table == WORKERS.name or (change.table == JOBS.name and workers_of(row)):
                self._wake.set()

    def stop(self) -> None:
        """See Duty."""
        self._demands = {}
        self._most_runs = {}
        self._delayed_s = {}
        self._leaving_s = {}

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._wake.clear()
            jobs = _jobs_with_workers(self._core.snapshot())
            self._demands = {job: self._demands[job] for job in jobs if job in self._demands}
            if jobs:
                await self._round(jobs)
                await asyncio.sleep(MIN_INTERVAL_S)
            pools = (Pool.of(self._core.snapshot(), job) for job in jobs)
            has_rows = len(self._core.snapshot().rows(WORKERS)) > 0
            is_active = has_rows or any(_needs_attention(pool) for pool in pools)
            await wait_at_most(self._wake, MAX_INTERVAL_S - MIN_INTERVAL_S if is_active else None)

    @counted
    async def _round(self, jobs: list[JobKey]) -> None:
        most_runs = self._most_runs
        self._most_runs = {}
        resumed = self._resumed()
        outgoing = self._outgoing()
        for job in jobs:
            try:
                for worker in outgoing.get(job, ()):
                    await self._replace(worker)
                await self._advance(job, resumed.get(job, {}))
                await self._scale(job, most_runs.get(job, 0))
            except NomadError as error:
                log.warning("failed to update workers", job_id=job[1], error=error.message)

    def _resumed(self) -> dict[JobKey, dict[str, int]]:
        """Return the runs whose retry delay is over, with their executions."""
        now_s = self._core.clock.monotonic()
        delayed_s = {}
        resumed: dict[JobKey, dict[str, int]] = {}
        for row in select(self._core.snapshot().rows(RUNS), "delayed", True):
            assert row.warm is not None
            key = (row.run.id, row.warm.executions)
            delayed_s[key] = self._delayed_s.get(key, now_s + row.warm.retry_delay_ns / SECOND)
            of_job = resumed.setdefault((row.run.namespace, row.run.job_id), {})
            if delayed_s[key] <= now_s and len(of_job) < _RESUMED_PER_ENTRY:
                of_job[row.run.id] = row.warm.executions
        self._delayed_s = delayed_s
        return resumed

    def _outgoing(self) -> dict[JobKey, list[Worker]]:
        """Return the workers that are broken, or whose restart would keep the queue waiting."""
        snapshot = self._core.snapshot()
        now_s = self._core.clock.monotonic()
        workers = values(snapshot.rows(WORKERS))
        self._leaving_s = {
            worker.session: self._leaving_s.get(worker.session, now_s)
            for worker in workers
            if worker.wants_replacement and snapshot.runs_at_worker(worker.alloc_id)
        }
        outgoing: dict[JobKey, list[Worker]] = {}
        for worker in workers:
            if (
                worker.fault
                or now_s - self._leaving_s.get(worker.session, now_s) >= REPLACE_AFTER_S
            ):
                outgoing.setdefault((worker.namespace, worker.job_id), []).append(worker)
        return outgoing

    async def _replace(self, worker: Worker) -> None:
        core = self._core
        alloc = core.snapshot().alloc(worker.alloc_id)
        job = core.snapshot().job(alloc.namespace, alloc.job_id) if alloc else None
        if alloc is None or job is None or alloc.desired_status != "run":
            return
        if alloc.desired_transition is not None and alloc.desired_transition.migrate:
            return
        if worker.fault:
            log.warning(
                "replacing broken worker",
                job_id=worker.job_id,
                alloc_id=alloc.id,
                cause=worker.fault,
            )
        evaluation = new_evaluations.for_job(
            job, "alloc-stop", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        transitions = {alloc.id: DesiredTransition(migrate=True)}
        await core.propose(AllocTransition(transitions=transitions, evaluations=[evaluation]))

    async def _advance(self, job: JobKey, resumed: dict[str, int]) -> None:
        snapshot = self._core.snapshot()
        workers = snapshot.rows(WORKERS).members("job", job)
        has_lost = any(is_worker_lost(snapshot, alloc_id) for alloc_id in workers)
        if resumed or has_lost or warm_runs.assignments(snapshot, job, self._core.clock.now_ns()):
            await self._core.propose(WarmQueueAdvance(job=job, resumed=resumed))

    async def _scale(self, job: JobKey, most_runs: int) -> None:
        pool = Pool.of(self._core.snapshot(), job)
        settings = pool.settings
        if settings is None:
            await self._shut_down(job, pool)
            return
        count = self._count(
            job, pool, settings, max(most_runs, runnable(self._core.snapshot(), job))
        )
        if child := pool.revised_child(count):
            await self._register(child, pool.child.job_modify_index if pool.child else 0)

    def _count(self, job: JobKey, pool: Pool, settings: Workers, runs: int) -> int:
        now_s = self._core.clock.monotonic()
        demand = self._demands.get(job)
        if demand is None:
            demand = self._demands[job] = Demand()
            demand.note(pool.size, now_s)
        demand.note(needed_workers(settings, runs), now_s)
        return min(settings.max, demand.peak(now_s - settings.idle_timeout / SECOND))

    async def _register(self, child: Job, stored_index: int) -> None:
        core = self._core
        evaluation = new_evaluations.for_job(
            child, "job-scaling", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        await core.propose(
            JobRegister(job=child, evaluation=evaluation, enforce_index=stored_index)
        )

    async def _shut_down(self, job: JobKey, pool: Pool) -> None:
        """Stop the workers, which finish what they have, and cancel the runs that nothing will execute."""
        core = self._core
        self._demands.pop(job, None)
        child = pool.child
        if child is not None and (not child.stop or pool.parent is None):
            evaluation = new_evaluations.for_job(
                child, "job-deregister", entropy=core.entropy, now_ns=core.clock.now_ns()
            )
            command = JobDeregister(
                namespace=child.namespace,
                job_id=child.id,
                purge=pool.parent is None,
                evaluation=evaluation,
            )
            await core.propose(command)
        if Pool.of(core.snapshot(), job).settings is None:
            rows = select(core.snapshot().rows(RUNS), "warm", job)
            await cancel_runs(core, [row.run for row in rows if row.warm and not row.warm.worker])


def _needs_attention(pool: Pool) -> bool:
    settings = pool.settings
    return bool(pool.unfinished or pool.size or settings is None or settings.min)


def _jobs_with_workers(snapshot: Snapshot) -> list[JobKey]:
    """Return the jobs that have a `workers` block, workers, or warm runs."""
    jobs: set[JobKey] = {
        (job.namespace, job.parent_id if runs_workers(job) else job.id)
        for job in select(snapshot.rows(JOBS), "workers", True)
    }
    jobs.update(snapshot.tables[RUNS.name].index_keys("warm"))
    jobs.update(snapshot.tables[WORKERS.name].index_keys("job"))
    return sorted(jobs)
