"""Execute one worker's runs, decide how each ended, and stop the ones that must end.

HTTP has no way to make a program abandon a request. If a run is canceled or out of time, the task is therefore asked to stop
it, and after GRACE_S is restarted, once its other runs have finished. The result is reported only when the work has ended
one way or the other.
"""

import asyncio
import contextlib
import itertools
from typing import Protocol

from msgspec.structs import replace

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.runner import events
from nomadpy.agent.workers.exchange import BrokenError, Exchange, Reply, UnsentError, settings_of
from nomadpy.agent.workers.executions import Batcher, Call, Execution
from nomadpy.models.allocations.task_failure import exit_text
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.run_files import MAX_STDOUT_BYTES
from nomadpy.models.jobs.workers import Ending, Outcome
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.runtime.units import SECOND

GRACE_S = 2.0


class Owner(Protocol):
    """Speaks for the task to the servers, and restarts it."""

    def report(self, outcome: Outcome) -> None:
        """Send an outcome to the servers."""
        ...

    def report_availability(self) -> None:
        """Tell the servers whether the task takes runs, if that has changed."""
        ...

    def restart(self, reason: str, *, failed: bool = False) -> None:
        """Take no more runs, and restart the task."""
        ...

    def suspect(self) -> None:
        """Take no runs until the task responds again."""
        ...


class Workload:
    """See the module's docstring."""

    def __init__(
        self, task: HookedTask, exchange: Exchange, group: asyncio.TaskGroup, owner: Owner
    ) -> None:
        self.executions: dict[tuple[str, int], Execution] = {}
        self.changes = ChangeNotifier()
        """Beats when a call ends, and for new output."""
        self.accepted = 0
        self.is_exiting = False
        """Whether the task is being stopped on purpose, so that its runs are not at fault."""
        self._task = task
        self._exchange = exchange
        self._group = group
        self._owner = owner
        self._batcher = Batcher(lambda: settings_of(task), self._start)
        self._unwanted: set[Call] = set()

    @property
    def is_awaited(self) -> bool:
        """Whether stopping the task would interrupt a run."""
        calls = (execution.call for execution in self.executions.values())
        return not self.is_exiting and any(call and call.is_awaited for call in calls)

    @property
    def may_need_restart(self) -> bool:
        """Whether the task is working on a request that must stop."""
        return any(call.unfinished for call in self._unwanted)

    def accept(self, assignments: list[Assignment], *, is_available: bool) -> None:
        """Execute new runs, and stop canceled ones. is_available: whether the task takes runs."""
        max_runs = settings_of(self._task).max_runs
        for assignment in assignments:
            if running := self.executions.get((assignment.run_id, assignment.execution)):
                if assignment.is_canceled:
                    self._end_early(running, "canceled")
                continue
            execution = self._add(assignment)
            if assignment.is_canceled:
                # If it has just finished here, its result is ahead of this one in the queue.
                self._finish(execution, execution.outcome("canceled"))
            elif not is_available:
                self._return(execution)
            else:
                self._batcher.add(execution)
        self._batcher.advance()
        if 0 < max_runs <= self.accepted:
            self._owner.restart(f"It has reached its max_runs of {max_runs}")

    def resume(self, assignments: list[Assignment]) -> None:
        """Continue the runs that an earlier agent process may have sent to the task."""
        executions = [self._add(assignment) for assignment in assignments]
        size = max(settings_of(self._task).batch_size, 1)
        for batch in itertools.batched(executions, size, strict=False):
            self._start(list(batch))
        for execution in executions:
            execution.is_at_worker = True
            if execution.assignment.is_canceled:
                self._end_early(execution, "canceled")

    def return_waiting(self) -> None:
        """Give the runs that wait for a batch back to the servers."""
        for execution in self._batcher.clear():
            self._return(execution)
        self.changes.beat()

    def report_failures(self) -> None:
        """Report the runs whose connection broke although the task did not exit."""
        for execution in list(self.executions.values()):
            if execution.failure is not None and not self.is_exiting:
                is_canceled_in_batch = execution.ending and execution.call not in self._unwanted
                if execution.ending is None or is_canceled_in_batch:
                    self._finish(execution, execution.failure)

    def give_up_on_frozen_task(self) -> None:
        """Restart the task immediately. Its runs end as if it had crashed."""
        self._note_company()
        for execution in self.executions.values():
            if execution.is_at_worker and execution.ending != "canceled":
                execution.ending = None
                execution.cancel_timer()
                execution.failure = self._without_response(execution, "the worker froze")
        self.is_exiting = True
        self._owner.restart("It stopped responding during a run, and uses no CPU time", failed=True)

    def close(self) -> None:
        """Start nothing more."""
        self._batcher.clear()
        for execution in self.executions.values():
            execution.cancel_timer()
        self.changes.beat()

    async def after_exit(self) -> None:
        """Report the runs that the task took with it, and the results of those that it had finished."""
        self._note_company()
        for execution in list(self.executions.values()):
            if execution.response is None:
                self._finish(execution, self._after_exit(execution))
        # The task's next session would put these runs back in the queue.
        for execution in list(self.executions.values()):
            assert execution.response is not None
            outcome = await self._exchange.store(execution.response)
            if self.is_exiting and outcome.ending == "failed" and outcome != execution.response:
                outcome = execution.outcome("interrupted", "its worker was stopped")
            self._finish(execution, outcome)

    # -- calls --

    def _add(self, assignment: Assignment) -> Execution:
        execution = self.executions[assignment.run_id, assignment.execution] = Execution(assignment)
        return execution

    def _start(self, executions: list[Execution]) -> None:
        call = Call(executions)
        self.accepted += len(executions)
        self._batcher.calls += 1
        call.task = self._group.create_task(self._execute(call), name="warm run")

    async def _execute(self, call: Call) -> None:
        try:
            await self._fetch_inputs(call)
            if executions := call.unfinished:
                await self._send(executions)
        finally:
            self._batcher.calls -= 1
        self._batcher.advance()
        for execution in call.unfinished:
            if execution.response is not None and not execution.is_finished:
                self._finish(execution, await self._exchange.store(execution.response))
        self.changes.beat()

    async def _fetch_inputs(self, call: Call) -> None:
        loop = asyncio.get_running_loop()
        for execution in call.unfinished:
            if limit_ns := execution.assignment.time_limit_ns:
                execution.timer = loop.call_later(
                    limit_ns / SECOND, self._end_early, execution, "timed_out"
                )
        for execution in call.unfinished:
            has_inputs = execution.assignment.inputs and not execution.is_finished
            if has_inputs and (problem := await self._exchange.fetch_inputs(execution.assignment)):
                self._finish(execution, execution.outcome("failed", problem))

    async def _send(self, executions: list[Execution]) -> None:
        for execution in executions:
            execution.is_at_worker = True
            execution.is_batched = len(executions) > 1

        def on_output(data: bytes) -> None:
            output = executions[0].output
            output += data[: MAX_STDOUT_BYTES - len(output)]
            self.changes.beat()

        try:
            assignments = [execution.assignment for execution in executions]
            reply = await self._exchange.send(assignments, on_output)
        except UnsentError:
            self._owner.suspect()
            for execution in executions:
                ending = execution.ending or "interrupted"
                self._finish(execution, execution.outcome(ending, "its worker did not respond"))
        except BrokenError as error:
            # A process that is exiting can still accept a connection, and would fail the next run too.
            self._owner.suspect()
            self._note_company()
            self.return_waiting()
            for execution in executions:
                # The work may go on without a connection, so a request that must stop waits for the restart.
                if execution.call not in self._unwanted and execution.failure is None:
                    execution.cancel_timer()
                    execution.failure = self._without_response(execution, str(error))
        else:
            self._note_reply(executions, reply)

    def _note_reply(self, executions: list[Execution], reply: Reply) -> None:
        if reply.wants_restart:
            # This comes before the outcomes, which would otherwise bring the worker its next runs.
            self._owner.restart("The worker asked to be restarted")
        for execution, outcome in zip(executions, reply.outcomes, strict=True):
            execution.is_at_worker = False
            execution.failure = None
            execution.cancel_timer()
            has_beaten_cancel = outcome.ending == "succeeded" and not execution.is_batched
            if execution.ending == "timed_out" or (execution.ending and not has_beaten_cancel):
                self._finish(execution, execution.outcome(execution.ending))
            else:
                execution.response = outcome

    # -- outcomes --

    def _without_response(self, execution: Execution, cause: str) -> Outcome:
        if execution.ending is not None:
            return execution.outcome(execution.ending)
        if self.is_exiting or not execution.is_at_worker:
            return execution.outcome("interrupted", "its worker was stopped")
        ending: Ending = "crashed_in_company" if execution.has_company else "failed"
        return execution.outcome(ending, f"{cause} before it had responded; see its logs")

    def _after_exit(self, execution: Execution) -> Outcome:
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

    def _note_company(self) -> None:
        at_worker = [execution for execution in self.executions.values() if execution.is_at_worker]
        if len(at_worker) > 1:
            for execution in at_worker:
                execution.has_company = True

    def _return(self, execution: Execution) -> None:
        self._finish(execution, execution.outcome("interrupted", "its worker is unavailable"))

    def _finish(self, execution: Execution, outcome: Outcome) -> None:
        if execution.is_finished:
            return
        execution.is_finished = True
        execution.cancel_timer()
        self._batcher.discard(execution)
        del self.executions[outcome.run_id, outcome.execution]
        if execution.call is not None and self._unwanted and not execution.call.unfinished:
            self._unwanted.discard(execution.call)
        self._owner.report(outcome)

    # -- stopping runs --

    def _end_early(self, execution: Execution, ending: Ending) -> None:
        if execution.ending is not None:
            return
        execution.ending = ending
        execution.cancel_timer()
        call = execution.call
        if call is None or not execution.is_at_worker:
            self._finish(execution, execution.outcome(ending))
            if call is not None and call.task is not None and not call.unfinished:
                self._group.create_task(self._abort(call.task), name="abort warm run")
        elif call.is_unwanted:
            self._unwanted.add(call)
            self._owner.report_availability()
            cause = "was canceled" if ending == "canceled" else "reached its time limit"
            reason = f"Run {execution.assignment.run_id} {cause}"
            self._group.create_task(self._stop(call, reason), name="stop warm run")

    async def _abort(self, task: asyncio.Task[None]) -> None:
        """Cancel a call that is transferring files. It has started by now, so it gives up its place."""
        task.cancel()
        await asyncio.wait([task])
        self._batcher.advance()

    async def _stop(self, call: Call, reason: str) -> None:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + GRACE_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                for execution in call.unfinished:
                    await self._exchange.interrupt(execution.assignment)
        await asyncio.sleep(deadline_s - loop.time())
        if not any(execution.is_at_worker for execution in call.unfinished):
            return
        has_timed_out = any(execution.ending == "timed_out" for execution in call.unfinished)
        if has_timed_out and await self._exchange.is_frozen():
            self.give_up_on_frozen_task()
        elif any(execution.is_at_worker for execution in call.unfinished):
            call.is_overdue = True
            self._owner.restart(reason)
