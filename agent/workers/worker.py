"""One start of a worker's task: offer it to the servers, execute its runs, and stop the ones that must end.

HTTP has no way to make a program abandon a request. A run that is canceled or out of time therefore gets GRACE_S to
end, and then the task is restarted. Its result is reported only when the work has ended one way or the other.
"""

import asyncio

from msgspec.structs import replace

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.runner import events
from nomadpy.agent.workers.exchange import BrokenError, Exchange, UnsentError, settings_of
from nomadpy.agent.workers.link import ServerLink
from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations.task_failure import SILENT_WORKER, exit_text
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.workers import MAX_DRAIN_S, Availability, Ending, Outcome, WorkerUpdate
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.event_loop.notifier import ChangeNotifier, wait_at_most
from nomadpy.runtime.units import SECOND

GRACE_S = 2.0
RESTART_DRAIN_S = 30.0
"""How long a restart waits for runs. It may be meant to cure a task that hangs."""
IDLE_PROBE_S = 15.0
"""How often a worker without runs is probed. A busy one may be unable to respond."""
_FROZEN_NS = 30 * SECOND
"""How long an idle worker that has stopped responding gets before it is restarted."""
_REJOIN_S = 1.0
_DRAIN_CHECK_S = 1.0
"""How often a worker that waits for its runs checks whether the servers still allow that."""


class _Execution:
    """A run in progress.

    ending: set once it must stop. has_company: other runs were at the worker when it crashed. response: set once the work
    is done, while its files are being stored. failure: set once its connection has broken, until the task responds again
    or its exit shows whether the run was at fault.
    """

    def __init__(self, assignment: Assignment) -> None:
        self.assignment = assignment
        self.ending: Ending | None = None
        self.response: Outcome | None = None
        self.failure: Outcome | None = None
        self.is_at_worker = False
        self.has_company = False
        self.task: asyncio.Task[None] | None = None
        self.timer: asyncio.TimerHandle | None = None

    def outcome(self, ending: Ending, reason: str = "") -> Outcome:
        """Return an outcome without a response."""
        if ending == "timed_out":
            limit = format_duration(self.assignment.time_limit_ns)
            reason = f"it exceeded its time limit of {limit}"
        return Outcome(
            run_id=self.assignment.run_id,
            execution=self.assignment.execution,
            ending=ending,
            reason=reason,
        )

    def cancel_timer(self) -> None:
        """Cancel the time limit or the grace period."""
        if self.timer is not None:
            self.timer.cancel()


class Worker:
    """See the module's docstring."""

    def __init__(self, task: HookedTask, link: ServerLink, exchange: Exchange) -> None:
        self._task = task
        self._link = link
        self._exchange = exchange
        self._session = ""
        self._executions: dict[tuple[str, int], _Execution] = {}
        self._finished = ChangeNotifier()
        self._reported: Availability = "gone"
        self._accepted = 0
        self._is_responding = False
        self._is_leaving = False
        self._is_exiting = False
        """Whether the task is being stopped on purpose, so that its runs are not at fault."""

    async def serve(self, *, is_restored: bool) -> None:
        """Execute runs until canceled. is_restored: an earlier agent process started the task."""
        if is_restored and (await self._link.poll(self._task.alloc.id, "", 0)).is_busy:
            self._restart("The agent restarted during a run, which will be executed again")
            return
        try:
            async with asyncio.TaskGroup() as group:
                await self._until_responding()
                group.create_task(self._probe_while_idle(group), name="idle worker probe")
                while not self._is_leaving:
                    await self._follow_session(group)
                    if self._executions:
                        self._restart("The servers gave this worker's runs to other workers")
                    await asyncio.sleep(_REJOIN_S)
        finally:
            for execution in self._executions.values():
                execution.cancel_timer()
            self._is_leaving = True
            self._finished.beat()

    async def drain(self) -> None:
        """Take no more runs, and wait for those in progress."""
        self._is_leaving = True
        self._report_availability()
        if self._awaits_runs():
            self._task.say(f"Waiting for the runs in progress: {len(self._executions)}")
            limit_s = RESTART_DRAIN_S if self._task.alloc.desired_status == "run" else MAX_DRAIN_S
            loop = asyncio.get_running_loop()
            deadline_s = loop.time() + limit_s
            while self._awaits_runs() and loop.time() < deadline_s:
                wait_s = min(deadline_s - loop.time(), _DRAIN_CHECK_S)
                await wait_at_most(self._finished.upcoming, wait_s)
        self._is_exiting = True

    async def has_exited(self) -> None:
        """Report the runs that the task took with it, and the results of those that it had finished."""
        self._is_leaving = True
        self._report_availability()
        self._note_company()
        for execution in list(self._executions.values()):
            if execution.response is None:
                self._finish(execution, self._after_exit(execution))
        # The task's next session would put these runs back in the queue.
        for execution in list(self._executions.values()):
            assert execution.response is not None
            outcome = await self._exchange.store(execution.response)
            if self._is_exiting and outcome.ending == "failed" and outcome != execution.response:
                outcome = execution.outcome("interrupted", "its worker was stopped")
            self._finish(execution, outcome)
        if self._session:
            self._link.send(self._update(availability="gone"))

    def _awaits_runs(self) -> bool:
        transition = self._task.alloc.desired_transition
        if self._is_exiting or (transition is not None and transition.no_shutdown_delay):
            return False
        tasks = (execution.task for execution in self._executions.values())
        return any(task is not None and not task.done() for task in tasks)

    async def _follow_session(self, group: asyncio.TaskGroup) -> None:
        self._session = self._link.entropy.uuid()
        self._reported = "ready"
        await self._link.deliver(self._update(availability="ready"))
        index = 0
        while True:
            reply = await self._link.poll(self._task.alloc.id, self._session, index)
            if reply.has_ended:
                return
            index = max(index, reply.index)
            for assignment in reply.runs:
                self._accept(assignment, group)

    def _accept(self, assignment: Assignment, group: asyncio.TaskGroup) -> None:
        key = (assignment.run_id, assignment.execution)
        if running := self._executions.get(key):
            if assignment.is_canceled:
                self._end_early(running, "canceled")
            return
        execution = self._executions[key] = _Execution(assignment)
        self._accepted += 1
        if assignment.is_canceled:
            # If it has just finished here, its result is ahead of this one in the queue.
            self._finish(execution, execution.outcome("canceled"))
        elif self._is_leaving or not self._is_responding:
            self._finish(execution, execution.outcome("interrupted", "its worker is unavailable"))
        else:
            execution.task = group.create_task(self._execute(execution, group), name="warm run")

    async def _execute(self, execution: _Execution, group: asyncio.TaskGroup) -> None:
        assignment = execution.assignment
        if assignment.time_limit_ns:
            execution.timer = asyncio.get_running_loop().call_later(
                assignment.time_limit_ns / SECOND, self._end_early, execution, "timed_out"
            )
        try:
            if problem := await self._exchange.fetch_inputs(assignment):
                self._finish(execution, execution.outcome("failed", problem))
                return
            execution.is_at_worker = True
            outcome = await self._exchange.send(assignment)
        except UnsentError:
            self._suspect(group)
            ending = execution.ending or "interrupted"
            self._finish(execution, execution.outcome(ending, "its worker did not respond"))
        except BrokenError as error:
            # A process that is exiting can still accept a connection, and would fail the next run too.
            self._suspect(group)
            self._note_company()
            # The work may go on without a connection, so a run that must stop waits for the restart.
            if execution.ending is None:
                execution.cancel_timer()
                execution.failure = self._without_response(execution, str(error))
        else:
            execution.is_at_worker = False
            execution.cancel_timer()
            if execution.ending == "timed_out":
                self._finish(execution, execution.outcome("timed_out"))
            else:
                execution.response = outcome
                self._finish(execution, await self._exchange.store(outcome))

    def _without_response(self, execution: _Execution, cause: str) -> Outcome:
        if execution.ending is not None:
            return execution.outcome(execution.ending)
        if self._is_exiting or not execution.is_at_worker:
            return execution.outcome("interrupted", "its worker was stopped")
        ending: Ending = "crashed_in_company" if execution.has_company else "failed"
        return execution.outcome(ending, f"{cause} before it had responded; see its logs")

    def _after_exit(self, execution: _Execution) -> Outcome:
        """Return the outcome of a run without a response. It is not at fault if the host or Docker stopped the task."""
        outcome = self._without_response(execution, "the worker exited")
        if execution.ending is not None:
            return outcome
        outcome = execution.failure or outcome
        result = self._task.exit_result
        if result is None or outcome.ending == "interrupted":
            return outcome
        if result.interrupted:
            return execution.outcome("interrupted", "its worker was interrupted by the host")
        if result.oom_killed:
            return replace(outcome, reason=f"the worker {exit_text(events.terminated(0, result))}")
        return outcome

    def _report_failures(self) -> None:
        """Report the runs whose connection broke although the task did not exit."""
        for execution in list(self._executions.values()):
            if execution.failure is not None and execution.ending is None:
                self._finish(execution, execution.failure)

    def _note_company(self) -> None:
        at_worker = [execution for execution in self._executions.values() if execution.is_at_worker]
        if len(at_worker) > 1:
            for execution in at_worker:
                execution.has_company = True

    def _finish(self, execution: _Execution, outcome: Outcome) -> None:
        execution.cancel_timer()
        del self._executions[outcome.run_id, outcome.execution]
        self._link.send(self._update(outcome=outcome))
        self._report_availability()
        if self._is_leaving:
            self._finished.beat()

    def _end_early(self, execution: _Execution, ending: Ending) -> None:
        if execution.ending is not None:
            return
        execution.ending = ending
        execution.cancel_timer()
        if not execution.is_at_worker and execution.task is not None:
            execution.task.cancel()
            self._finish(execution, execution.outcome(ending))
            return
        self._report_availability()
        cause = "was canceled" if ending == "canceled" else "reached its time limit"
        reason = f"Run {execution.assignment.run_id} {cause}"
        execution.timer = asyncio.get_running_loop().call_later(GRACE_S, self._restart, reason)

    def _restart(self, reason: str) -> None:
        if not self._is_exiting:
            self._is_leaving = True
            self._is_exiting = True
            self._report_availability()
            self._finished.beat()
            self._task.restart(reason)

    async def _probe_while_idle(self, group: asyncio.TaskGroup) -> None:
        while not self._is_leaving:
            await asyncio.sleep(IDLE_PROBE_S)
            accepted = self._accepted
            if self._executions or not self._is_responding:
                continue
            # A run that arrives in the meantime can keep the task from responding.
            if await self._exchange.probe() and self._accepted == accepted:
                self._suspect(group, _FROZEN_NS)

    def _suspect(self, group: asyncio.TaskGroup, limit_ns: int = 0) -> None:
        """Take no runs until the task responds again."""
        if self._is_responding:
            self._is_responding = False
            self._report_availability()
            group.create_task(self._until_responding(limit_ns), name="worker probe")

    async def _until_responding(self, limit_ns: int = 0) -> None:
        """Restart the task if that takes longer than the limit, which is at most its start timeout."""
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        backoff = Backoff(first_s=0.02, most_s=0.25)
        while problem := await self._exchange.probe():
            start_ns = settings_of(self._task).start_timeout
            timeout_ns = min(limit_ns or start_ns, start_ns)
            if loop.time() - started_s > timeout_ns / SECOND:
                reason = f"{SILENT_WORKER}{format_duration(timeout_ns)}: {problem}"
                self._is_leaving = True
                self._task.restart(reason, failed=True)
                return
            await asyncio.sleep(backoff.next_s())
        self._report_failures()
        self._is_responding = True
        self._report_availability()

    def _report_availability(self) -> None:
        may_restart = any(execution.ending for execution in self._executions.values())
        is_ready = self._is_responding and not self._is_leaving and not may_restart
        availability: Availability = "ready" if is_ready else "draining"
        if self._session and availability != self._reported:
            self._reported = availability
            self._link.send(self._update(availability=availability))

    def _update(
        self, *, outcome: Outcome | None = None, availability: Availability | None = None
    ) -> WorkerUpdate:
        return WorkerUpdate(
            alloc_id=self._task.alloc.id,
            session=self._session,
            outcome=outcome,
            availability=availability,
        )
