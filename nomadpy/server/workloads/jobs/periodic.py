"""Launch periodic jobs on schedule.

Each launch is a separate job named after its launch time, so a new leader never repeats one. A
launch that came due while there was no leader runs once after the election.
"""

import asyncio
import heapq
from collections.abc import Sequence

from nomadpy.fsm.commands import Applied, JobRegister, PeriodicSkip
from nomadpy.jobspec.children import MAX_QUEUED, launched
from nomadpy.jobspec.exclusive_runs import is_run
from nomadpy.jobspec.schedules.periodic import is_launched, launch_after
from nomadpy.models.jobs.job import Job
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JOBS, JobKey

log = logs.get(__name__)

RETRY_S = 1.0
AT_ONCE = 64
LOOK_AGAIN_S = 30.0
"""The maximum sleep, in case the wall clock is changed."""


class PeriodicJobs(Duty):
    """Tracks the next launch of each periodic job."""

    name = "periodic-jobs"
    waits_for_restore = True
    tables = ("jobs",)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._restored: Sequence[JobKey] = ()
        self._next: dict[JobKey, int] = {}
        self._heap: list[tuple[int, JobKey]] = []
        self._changed = asyncio.Event()

    def restore(self, snapshot: Snapshot) -> None:
        """Queue the periodic jobs. `run` schedules them in batches."""
        self.stop()
        self._restored = snapshot.rows(JOBS).members("periodic", True)

    async def _plan_restored(self) -> None:
        """Schedule each job from its last launch, unless a change has already scheduled it."""
        keys, self._restored = self._restored, ()
        async for key in in_steps(keys):
            snapshot = self._core.snapshot()
            if key not in self._next and (job := snapshot.job(*key)) is not None:
                self._plan(key, job, snapshot.last_launch(*key) or job.submit_time)

    def stop(self) -> None:
        """Discard the scheduled launches."""
        self._next.clear()
        self._heap.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Track added, changed and removed jobs."""
        for change in changes.changes:
            if change.table != "jobs":
                continue
            before: Job | None = change.before
            after: Job | None = change.after
            if after is None:
                self._next.pop(change.key, None)
            elif after.periodic is not None and (
                before is None or before.job_modify_index != after.job_modify_index
            ):
                self._plan(change.key, after, self._core.clock.now_ns())

    async def run(self) -> None:
        """Launch what is due until canceled."""
        await self._plan_restored()
        while True:
            now_ns = self._core.clock.now_ns()
            due: list[tuple[int, JobKey]] = []
            while self._heap and self._heap[0][0] <= now_ns and len(due) < AT_ONCE:
                launch_ns, key = heapq.heappop(self._heap)
                if self._next.get(key) == launch_ns:
                    due.append((launch_ns, key))
            if due:
                async with asyncio.TaskGroup() as group:
                    for launch_ns, key in due:
                        group.create_task(self._launch(key, launch_ns), name=f"launch-{key[1]}")
                continue
            self._changed.clear()
            wait_s = LOOK_AGAIN_S
            if self._heap:
                wait_s = min(wait_s, max(0.0, (self._heap[0][0] - now_ns) / SECOND))
            await wait_at_most(self._changed, wait_s)

    @counted
    async def _launch(self, key: JobKey, due_ns: int) -> None:
        snapshot = self._core.snapshot()
        job = snapshot.job(*key)
        if job is None or not is_launched(job):
            self._next.pop(key, None)
            return
        live = (snapshot.job(*child) for child in snapshot.rows(JOBS).members("live_parent", key))
        running = next((child.id for child in live if child and is_run(child)), "")
        full = snapshot.count_queued_children(*key) >= MAX_QUEUED
        try:
            if job.periodic is not None and running and (job.periodic.prohibit_overlap or full):
                log.info(
                    "skipping periodic launch: the previous one is still running",
                    job_id=job.id,
                    running=running,
                )
                await self._core.propose(
                    PeriodicSkip(namespace=key[0], job_id=job.id, launch_ns=due_ns)
                )
            else:
                await launch(self._core, job, due_ns)
        except ConflictError:
            log.debug("periodic job was already launched", job_id=job.id, launch_ns=due_ns)
        except NomadError as error:
            log.warning(
                "failed to launch periodic job; retrying", job_id=job.id, error=error.message
            )
            await asyncio.sleep(RETRY_S)
            if self._next.get(key) == due_ns:
                heapq.heappush(self._heap, (due_ns, key))
            return
        if self._next.get(key) == due_ns:
            self._plan(key, job, max(due_ns, self._core.clock.now_ns()))

    def _plan(self, key: JobKey, job: Job, after_ns: int) -> None:
        """Set the first launch after a time."""
        launch_ns = launch_after(job, after_ns) if is_launched(job) else None
        if launch_ns is None:
            self._next.pop(key, None)
            return
        self._next[key] = launch_ns
        heapq.heappush(self._heap, (launch_ns, key))
        self._changed.set()


async def launch(core: Core, parent: Job, launch_ns: int) -> tuple[Applied, str]:
    """Register the job for one launch, and return the result and the evaluation ID.

    Raises ConflictError if it was already launched, and whatever Core.propose raises.
    """
    now_ns = core.clock.now_ns()
    child = launched(parent, launch_ns, now_ns)
    evaluation = new_evaluations.for_job(child, "periodic-job", entropy=core.entropy, now_ns=now_ns)
    command = JobRegister(job=child, evaluation=evaluation, enforce_index=0)
    return await core.propose(command), evaluation.id
