"""The runs that a worker has, the requests that carry them, and how they are grouped into batches."""

import asyncio
from collections.abc import Callable

from nomadpy.hcl.durations import format_duration
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import Ending, Outcome
from nomadpy.runtime.units import SECOND


class Execution:
    """A run in progress."""

    def __init__(self, assignment: Assignment) -> None:
        self.assignment = assignment
        self.call: Call | None = None
        self.ending: Ending | None = None
        """Set once it must stop."""
        self.response: Outcome | None = None
        """Set once the work is done, while its files are being stored."""
        self.failure: Outcome | None = None
        """Set once its connection has broken, until the task responds again or its exit shows whether the run was at fault."""
        self.is_at_worker = False
        self.has_company = False
        """Whether other runs were at the worker when it crashed."""
        self.is_batched = False
        """Whether it was sent in one request with other runs."""
        self.is_finished = False
        self.output = bytearray()
        """What the worker has streamed so far."""
        self.timer: asyncio.TimerHandle | None = None

    def outcome(self, ending: Ending, reason: str = "") -> Outcome:
        """Return an outcome without a response."""
        if ending == "timed_out" and self.is_batched:
            ending = "crashed_in_company"
            reason = "its batch exceeded the time limit"
        elif ending == "timed_out":
            limit = format_duration(self.assignment.time_limit_ns)
            reason = f"it exceeded its time limit of {limit}"
        return Outcome(
            run_id=self.assignment.run_id,
            execution=self.assignment.execution,
            ending=ending,
            reason=reason,
        )

    def cancel_timer(self) -> None:
        """Cancel the time limit."""
        if self.timer is not None:
            self.timer.cancel()


class Call:
    """One request to the worker, with a run or a batch."""

    def __init__(self, executions: list[Execution]) -> None:
        self.executions = executions
        self.task: asyncio.Task[None] | None = None
        self.is_overdue = False
        """Whether it went on after all of its runs had to stop, so that only a restart ends it."""
        for execution in executions:
            execution.call = self

    @property
    def unfinished(self) -> list[Execution]:
        """Its executions that have no outcome yet."""
        return [execution for execution in self.executions if not execution.is_finished]

    @property
    def is_unwanted(self) -> bool:
        """Whether all of its runs must stop."""
        return all(execution.ending for execution in self.unfinished)

    @property
    def is_awaited(self) -> bool:
        """Whether the task should keep running for it."""
        return self.task is not None and not self.task.done() and not self.is_overdue


class Batcher:
    """Starts a call when the worker is free, and a batch is full or its first run has waited long enough."""

    def __init__(
        self, settings: Callable[[], Workers], start: Callable[[list[Execution]], None]
    ) -> None:
        self.calls = 0
        """How many calls the worker is executing."""
        self._settings = settings
        self._start = start
        self._waiting: dict[Execution, float] = {}
        """When each execution arrived, oldest first."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, execution: Execution) -> None:
        """Queue an execution until the next `advance`."""
        self._waiting[execution] = asyncio.get_running_loop().time()

    def discard(self, execution: Execution) -> None:
        """Remove an execution, if it is waiting."""
        self._waiting.pop(execution, None)

    def advance(self, due_s: float = 0) -> None:
        """Start the calls that can start. due_s: a time that has been reached, although the clock may be just short of it."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._waiting:
            return
        settings = self._settings()
        size = max(settings.batch_size, 1)
        loop = asyncio.get_running_loop()
        while self._waiting and self.calls < settings.concurrency:
            deadline_s = next(iter(self._waiting.values())) + settings.batch_wait / SECOND
            if len(self._waiting) < size and deadline_s > max(loop.time(), due_s):
                self._timer = loop.call_at(deadline_s, self.advance, deadline_s)
                return
            batch = list(self._waiting)[:size]
            for execution in batch:
                del self._waiting[execution]
            self._start(batch)

    def clear(self) -> list[Execution]:
        """Remove and return the executions that are waiting."""
        waiting = list(self._waiting)
        self._waiting.clear()
        self.advance()
        return waiting
