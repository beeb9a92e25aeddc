"""Stop many runs at once: all of a job's on request (Run.CancelAll), and those that missed their start deadline."""

import asyncio
import itertools
from collections.abc import Sequence

from nomadpy.fsm.commands import RunsCancel
from nomadpy.models.calls import Write
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.run import QUEUED, Run
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import runs
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.server.workloads.runs import access
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.table import ordered
from nomadpy.state.schema import RUNS, RunPhase

log = logs.get(__name__)

RUNS_PER_ENTRY = 100
_RETRY_S = 1.0
_MAX_SLEEP_S = 60.0
"""Deadlines are wall-clock times, and the clock may be corrected."""


async def cancel_runs(
    core: Core, selected: Sequence[Run], *, only_queued: bool = False, missed_start: bool = False
) -> int:
    """Stop these runs in order, and return how many had not finished. See RunsCancel. Raises NomadError."""
    canceled = 0
    for start in range(0, len(selected), RUNS_PER_ENTRY):
        batch = selected[start : start + RUNS_PER_ENTRY]
        evaluations = {
            run.id: new_evaluations.for_job(
                job, "job-deregister", entropy=core.entropy, now_ns=core.clock.now_ns()
            )
            for run in batch
            if (job := core.snapshot().job(run.namespace, run.run_job_id)) is not None
        }
        command = RunsCancel(
            run_ids=[run.id for run in batch],
            evaluations=evaluations,
            only_queued=only_queued,
            missed_start=missed_start,
        )
        canceled += (await core.propose(command)).value
    return canceled


def is_only_queued(call: Write) -> bool:
    """Whether a request spares the runs that have started. Raises InvalidRequestError."""
    state = call.flags.get("state", "")
    if state not in ("", QUEUED):
        raise InvalidRequestError(f'state must be "{QUEUED}", or omitted to cancel every run')
    return state == QUEUED


class BulkCancellation:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(runs.CANCEL_ALL, self.cancel_all)

    async def cancel_all(self, context: CallContext, call: Write) -> Answer:
        """Stop the runs that a job has now (flags: state)."""
        core = self._core
        job = (single(call.options), call.id)
        access.require_access(core.snapshot(), context.principal.rights, *job, access.CANCEL)
        only_queued = is_only_queued(call)
        await self._queries.consistent()
        rows = core.snapshot().rows(RUNS)
        if core.snapshot().job(*job) is None and not rows.count("job", job):
            raise NotFoundError(f'job "{call.id[:200]}" not found in namespace "{job[0][:128]}"')
        by_turn = ordered(rows, RUNS, "turn")
        # The end of the queue goes first, or each cancellation would start the next run.
        selected = [
            row.run
            for phase in (RunPhase.QUEUED, RunPhase.RUNNING)
            for row in by_turn.between((*job, phase), (*job, phase + 1)).rows(falling=True)
            if row.run.state == QUEUED or not only_queued
        ]
        canceled = await cancel_runs(core, selected, only_queued=only_queued)
        return written({"Canceled": canceled}, core.snapshot().index)


class StartDeadlines(Duty):
    """Idle while no queued run has a deadline."""

    name = "run-start-deadlines"
    tables = (RUNS.name,)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._wake = asyncio.Event()

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        for change in changes.changes:
            if change.table == RUNS.name and change.after and change.after.start_deadline_ns:
                self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._wake.clear()
            try:
                wait_s = await self._expire()
            except NomadError as error:
                log.warning("failed to stop runs past their start deadline", error=error.message)
                await asyncio.sleep(_RETRY_S)
            else:
                await wait_at_most(self._wake, wait_s)

    async def _expire(self) -> float | None:
        """Return how long to wait for the next deadline."""
        now_ns = self._core.clock.now_ns()
        by_deadline = ordered(self._core.snapshot().rows(RUNS), RUNS, "deadline")
        due = itertools.takewhile(lambda row: row.start_deadline_ns <= now_ns, by_deadline)
        if late := [row.run for row in due]:
            await cancel_runs(self._core, late, only_queued=True, missed_start=True)
            return 0.0
        first = next(iter(by_deadline), None)
        if first is None:
            return None
        return min((first.start_deadline_ns - now_ns) / SECOND, _MAX_SLEEP_S)
