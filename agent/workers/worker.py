"""One start of a worker's task: offer it to the servers, keep it responding, and let its runs finish before it stops."""

import asyncio
import contextlib

from nomadpy.agent.hooks.base import HookedTask, HookState, SetupError
from nomadpy.agent.workers.exchange import Exchange, settings_of
from nomadpy.agent.workers.link import ServerLink
from nomadpy.agent.workers.workload import Workload
from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations.task_failure import SILENT_WORKER
from nomadpy.models.calls.runs import LOG_PIECE_BYTES, LogPiece, LogPosition, WorkerOutputRead
from nomadpy.models.jobs.workers import (
    BROKEN_EVENT,
    MAX_DRAIN_S,
    Availability,
    Outcome,
    WorkerUpdate,
)
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

RESTART_DRAIN_S = 30.0
"""How long a restart waits for runs if it may be meant to cure a task that hangs."""
PROBE_INTERVAL_S = 15.0
_FROZEN_NS = 30 * SECOND
"""How long an idle worker that has stopped responding gets before it is restarted."""
_FROZEN_PROBES = 2
"""How many probes in a row must find a busy worker frozen."""
_REJOIN_S = 1.0
_DRAIN_CHECK_S = 1.0
"""How often a worker that waits for its runs checks whether the servers still allow that."""
_KEEPS_RESULTS = b"keeps-results"
"""The hook's state if the next agent process can continue the task's runs."""


class Worker:
    """Implements workload.Owner."""

    def __init__(
        self,
        task: HookedTask,
        link: ServerLink,
        exchange: Exchange,
        state: HookState,
        *,
        is_restored: bool,
    ) -> None:
        """is_restored: an earlier agent process started the task."""
        self.has_served = False
        self._task = task
        self._link = link
        self._exchange = exchange
        self._state = state
        self._is_restored = is_restored
        self._group = asyncio.TaskGroup()
        self._workload = Workload(task, exchange, self._group, self)
        self._session = ""
        self._reported: Availability = "gone"
        self._is_responding = False
        self._is_leaving = False
        self._is_restarting = False
        self._knows_runs = asyncio.Event()
        """Set once this process knows which runs the task has."""
        if not is_restored:
            self._knows_runs.set()

    async def serve(self) -> None:
        """Execute runs until canceled."""
        self.has_served = True
        try:
            session = await self._earlier_session() if self._is_restored else ""
            if session is None:
                self._abandon_runs("The agent restarted during a run, which will be executed again")
                return
            async with self._group:
                await self._until_responding()
                await self._save_state()
                self._group.create_task(self._watch(), name="worker probes")
                while session or not self._is_leaving:
                    await self._follow_session(session)
                    session = ""
                    if self._workload.executions:
                        self._abandon_runs("The servers gave this worker's runs to other workers")
                    await asyncio.sleep(_REJOIN_S)
        finally:
            self._is_leaving = True
            self._knows_runs.set()
            self._workload.close()
            await self._exchange.close()

    async def drain(self) -> None:
        """Take no more runs, and wait for those in progress."""
        self._leave()
        await wait_at_most(self._knows_runs, RESTART_DRAIN_S)
        if self._awaits_runs():
            self._task.say(f"Waiting for the runs in progress: {len(self._workload.executions)}")
            is_urgent = self._task.restarts_for_user or self._task.restarts_as_failed
            if not is_urgent:
                self._link.send(self._update(availability="draining", wants_replacement=True))
            is_restart = self._task.alloc.desired_status == "run"
            loop = asyncio.get_running_loop()
            deadline_s = loop.time() + (
                RESTART_DRAIN_S if is_urgent and is_restart else MAX_DRAIN_S
            )
            while self._awaits_runs() and loop.time() < deadline_s:
                wait_s = min(deadline_s - loop.time(), _DRAIN_CHECK_S)
                await wait_at_most(self._workload.changes.upcoming, wait_s)
        self._workload.is_exiting = True

    async def has_exited(self) -> None:
        """Report the runs that the task took with it, and the results of those that it had finished."""
        self._leave()
        await self._workload.after_exit()
        if self._session:
            self._link.send(self._update(availability="gone"))
        await self._exchange.close()

    async def read_output(self, request: WorkerOutputRead) -> LogPiece:
        """Return what an execution has streamed after an offset, which is nothing if the wait time is over."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + request.wait_s
        while True:
            execution = self._workload.executions.get((request.run_id, request.execution))
            output = execution.output if execution else b""
            if len(output) > request.offset or loop.time() >= deadline_s:
                break
            if not await wait_at_most(self._workload.changes.upcoming, deadline_s - loop.time()):
                break
        data = bytes(output[request.offset : request.offset + LOG_PIECE_BYTES])
        end = request.offset + len(data)
        return LogPiece(
            end=LogPosition(request.execution, end), data=data, has_more=len(output) > end
        )

    # -- see workload.Owner --

    def report(self, outcome: Outcome) -> None:
        """See Owner."""
        self._link.send(self._update(outcome=outcome), lambda: self._exchange.forget(outcome))
        self.report_availability()

    def report_availability(self) -> None:
        """See Owner."""
        is_ready = self._takes_runs and not self._workload.may_need_restart
        availability: Availability = "ready" if is_ready else "draining"
        if self._session and availability != self._reported:
            self._reported = availability
            self._link.send(self._update(availability=availability))

    def restart(self, reason: str, *, failed: bool = False) -> None:
        """See Owner. The restart begins with `drain`."""
        self._leave()
        if not self._is_restarting:
            self._is_restarting = True
            self._task.restart(reason, failed=failed)

    def suspect(self, limit_ns: int = 0) -> None:
        """See Owner."""
        if self._is_responding:
            self._is_responding = False
            self.report_availability()
            self._group.create_task(self._until_responding(limit_ns), name="worker probe")

    # -- sessions --

    @property
    def _takes_runs(self) -> bool:
        return self._is_responding and not self._is_leaving

    async def _earlier_session(self) -> str | None:
        """Return the session to continue, "" for a new one, or None if the task has runs that cannot be continued."""
        reply = await self._link.poll(self._task.alloc.id, "", 0)
        if not reply.is_busy:
            self._knows_runs.set()
            return ""
        return reply.session if reply.session and self._state.saved == _KEEPS_RESULTS else None

    async def _save_state(self) -> None:
        # Without this state, an agent restart only costs the runs in progress another execution.
        with contextlib.suppress(SetupError):
            await self._state.save(_KEEPS_RESULTS if self._exchange.keeps_results else b"")

    async def _follow_session(self, earlier: str) -> None:
        """Take runs until the session ends. earlier: that of the previous agent process, or "" to begin one."""
        self._session = earlier or self._link.entropy.uuid()
        if not earlier:
            self._reported = "ready"
            await self._link.deliver(self._update(availability="ready"))
        index = 0
        fault = ""
        while True:
            reply = await self._link.poll(
                self._task.alloc.id, self._session, index, wants_fault=not fault
            )
            if reply.has_ended:
                self._knows_runs.set()
                return
            if earlier and not index:
                self._workload.resume(reply.runs)
                self.report_availability()
                self._knows_runs.set()
            else:
                self._workload.accept(reply.runs, is_available=self._takes_runs)
            index = max(index, reply.index)
            if reply.fault:
                fault = reply.fault
                self._task.say(f"Replacing this worker, which {fault}", kind=BROKEN_EVENT)

    def _update(
        self,
        *,
        outcome: Outcome | None = None,
        availability: Availability | None = None,
        wants_replacement: bool = False,
    ) -> WorkerUpdate:
        return WorkerUpdate(
            alloc_id=self._task.alloc.id,
            session=self._session,
            outcome=outcome,
            availability=availability,
            wants_replacement=wants_replacement,
        )

    # -- leaving --

    def _leave(self) -> None:
        self._is_leaving = True
        self.report_availability()
        self._workload.return_waiting()

    def _abandon_runs(self, reason: str) -> None:
        self._workload.is_exiting = True
        self.restart(reason)

    def _awaits_runs(self) -> bool:
        transition = self._task.alloc.desired_transition
        is_forced = transition is not None and transition.no_shutdown_delay
        return not is_forced and self._workload.is_awaited

    # -- probes --

    async def _watch(self) -> None:
        frozen_probes = 0
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            accepted = self._workload.accepted
            if self._workload.executions:
                frozen_probes = frozen_probes + 1 if await self._exchange.is_frozen() else 0
                if frozen_probes == _FROZEN_PROBES:
                    self._workload.give_up_on_frozen_task()
                continue
            frozen_probes = 0
            # A run that arrives in the meantime can keep the task from responding.
            if (
                self._takes_runs
                and await self._exchange.probe()
                and self._workload.accepted == accepted
            ):
                self.suspect(_FROZEN_NS)

    async def _until_responding(self, limit_ns: int = 0) -> None:
        """Restart the task if that takes longer than the limit, which is at most its start timeout."""
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        backoff = Backoff(first_s=0.02, most_s=0.25)
        while problem := await self._exchange.probe():
            start_ns = settings_of(self._task).start_timeout
            timeout_ns = min(limit_ns or start_ns, start_ns)
            if loop.time() - started_s > timeout_ns / SECOND:
                self.restart(
                    f"{SILENT_WORKER}{format_duration(timeout_ns)}: {problem}", failed=True
                )
                return
            await asyncio.sleep(backoff.next_s())
        self._workload.report_failures()
        self._is_responding = True
        self.report_availability()
