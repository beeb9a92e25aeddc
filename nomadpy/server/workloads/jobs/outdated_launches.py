"""Give a schedule's new version to its launches that have not started.

Otherwise, a launch that can never start would hold up the schedule even after the job is corrected. Updating the launch keeps its
run, so the work is neither dropped nor repeated.
"""

import asyncio

from nomadpy.fsm.commands import JobRegister
from nomadpy.jobspec.children import is_launch, updated_launch
from nomadpy.jobspec.schedules.periodic import is_paused
from nomadpy.models.allocations.handover import has_started
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import is_suspect
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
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

CHECK_INTERVAL_S = 2.0
START_GRACE_NS = 20 * SECOND
"""How long a placed launch has to start, because the update may also have supplied what it was waiting for."""


def outdated_launches(snapshot: Snapshot, parent: Job) -> list[Job]:
    """Return the unfinished launches of earlier versions that no task has started for."""
    if parent.stop or parent.periodic is None or is_paused(parent):
        return []
    keys = snapshot.rows(JOBS).members("live_parent", (parent.namespace, parent.id))
    children = filter(None, (snapshot.job(*key) for key in keys))
    return [
        child
        for child in children
        if is_launch(child)
        and not child.stop
        and parent.create_index < child.create_index
        and child.job_modify_index < parent.job_modify_index
        and not any(map(has_started, snapshot.allocs_by_job(child.namespace, child.id)))
    ]


def may_be_starting(snapshot: Snapshot, parent: Job, child: Job, now_ns: int) -> bool:
    """Whether a task could have started without the servers knowing yet."""
    key = (child.namespace, child.id)
    if any(row.status == "pending" for row in snapshot.evals_by_job(*key)):
        return True
    for alloc in snapshot.allocs_by_job(*key):
        if terminal(alloc):
            continue
        node = snapshot.node(alloc.node_id)
        is_recent = now_ns < max(alloc.create_time, parent.submit_time) + START_GRACE_NS
        if is_recent or node is None or node.status != "ready" or is_suspect(node):
            return True
    return False


class OutdatedLaunches(Duty):
    """Idle unless a schedule with such a launch has changed."""

    name = "outdated-launches"
    waits_for_restore = True
    tables = ("jobs",)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._parents: dict[JobKey, None] = {}
        self._wake = asyncio.Event()

    def restore(self, snapshot: Snapshot) -> None:
        """See Duty."""
        self._parents = dict.fromkeys(snapshot.rows(JOBS).members("periodic", True))

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        for change in changes.changes:
            before, after = change.before, change.after
            if change.table != "jobs" or not (before and after and after.periodic):
                continue
            if before.job_modify_index != after.job_modify_index:
                self._parents[change.key] = None
                self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            while not self._parents:
                self._wake.clear()
                await self._wake.wait()
            await asyncio.sleep(CHECK_INTERVAL_S)
            keys, self._parents = list(self._parents), {}
            async for key in in_steps(keys):
                try:
                    is_done = await self._update(key)
                except NomadError as error:
                    log.warning("failed to update a launch", job_id=key[1], error=error.message)
                    is_done = False
                if not is_done:
                    self._parents[key] = None

    @counted
    async def _update(self, key: JobKey) -> bool:
        """Return whether no launch is left to update."""
        core = self._core
        parent = core.snapshot().job(*key)
        if parent is None:
            return True
        is_done = True
        for child in outdated_launches(core.snapshot(), parent):
            snapshot, now_ns = core.snapshot(), core.clock.now_ns()
            # It may have started while an earlier launch was being updated.
            if any(map(has_started, snapshot.allocs_by_job(child.namespace, child.id))):
                continue
            if may_be_starting(snapshot, parent, child, now_ns):
                is_done = False
                continue
            job = updated_launch(parent, child, now_ns)
            evaluation = new_evaluations.for_job(
                job, "job-register", entropy=core.entropy, now_ns=now_ns
            )
            log.info("updating a launch that has not started", job_id=child.id)
            await core.propose(
                JobRegister(job=job, evaluation=evaluation, enforce_index=child.job_modify_index)
            )
        return is_done
