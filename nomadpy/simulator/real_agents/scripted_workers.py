"""Warm workers without sockets. A run's parameters say how long it takes and how it ends."""

import asyncio
from dataclasses import dataclass

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.workers.exchange import BrokenError, OnOutput, Reply, UnsentError
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.run_files import TaskOutput
from nomadpy.models.jobs.workers import Outcome
from nomadpy.simulator.real_agents.scripted_tasks import Process, ScriptedDriver

KEEPS_RESULTS = "KEEPS_RESULTS"
"""The environment variable of a task that behaves like `sdk.serve`, rather than like any HTTP server."""
_PROBE_TIMEOUT_S = 5.0
_STEP_S = 1.0
"""How often a run with the parameter `streams` produces output."""


@dataclass(frozen=True)
class Execution:
    """Work that a task does until its end or the task's, even if the agent dies. stdout: unique to this execution."""

    run_id: str
    number: int
    process: Process
    starts_s: float
    ends_s: float
    stdout: str
    has_failed: bool

    @property
    def is_active(self) -> bool:
        """Whether the task is still working on it."""
        return not self.process.ended.done() and asyncio.get_running_loop().time() < self.ends_s

    def output_at(self, now_s: float) -> bytes:
        """Return the part of its stdout that a stream has produced."""
        share = (now_s - self.starts_s) / (self.ends_s - self.starts_s)
        return self.stdout.encode()[: int(share * len(self.stdout))]


class ScriptedExchange:
    """An Exchange that adds everything that its task executes to a ledger."""

    def __init__(self, task: HookedTask, driver: ScriptedDriver, ledger: list[Execution]) -> None:
        self.keeps_results = KEEPS_RESULTS in (task.task.env or {})
        self._task = task
        self._driver = driver
        self._ledger = ledger

    async def probe(self) -> str:
        """See Exchange."""
        process = self._process()
        if process is not None and process.is_frozen:
            await asyncio.sleep(_PROBE_TIMEOUT_S)
            return "nothing responds"
        return "" if process else "nothing listens"

    async def is_frozen(self) -> bool:
        """See Exchange."""
        process = self._process()
        return self.keeps_results and process is not None and process.is_frozen

    async def fetch_inputs(self, assignment: Assignment) -> str:  # noqa: ARG002
        """See Exchange."""
        return ""

    async def send(self, assignments: list[Assignment], on_output: OnOutput) -> Reply:
        """See Exchange. A batch takes as long as its longest run."""
        process = self._process()
        if process is None:
            raise UnsentError
        loop = asyncio.get_running_loop()
        duration_s = max(float(assignment.meta["seconds"]) for assignment in assignments)
        executions = [
            self._execution(assignment, process, duration_s) for assignment in assignments
        ]
        ends_s = max(execution.ends_s for execution in executions)
        is_stream = len(assignments) == 1 and "streams" in assignments[0].meta
        sent = 0
        while not process.ended.done() and (loop.time() < ends_s or process.is_frozen):
            if is_stream and not process.is_frozen:
                output = executions[0].output_at(loop.time())
                on_output(output[sent:])
                sent = len(output)
            remaining_s = None if process.is_frozen else max(ends_s - loop.time(), 1e-6)
            timeout_s = min(remaining_s, _STEP_S) if is_stream and remaining_s else remaining_s
            await asyncio.wait([process.ended], timeout=timeout_s)
        if process.ended.done():
            raise BrokenError("the worker exited")
        return Reply([self._outcome(execution) for execution in executions])

    async def interrupt(self, assignment: Assignment) -> None:
        """See Exchange. The work goes on, as it does in native code."""

    def forget(self, outcome: Outcome) -> None:
        """See Exchange."""

    async def store(self, outcome: Outcome) -> Outcome:
        """See Exchange."""
        return outcome

    async def close(self) -> None:
        """See Exchange."""

    def _execution(self, assignment: Assignment, process: Process, duration_s: float) -> Execution:
        for known in self._ledger if self.keeps_results else ():
            is_same = (known.run_id, known.number) == (assignment.run_id, assignment.execution)
            if is_same and known.process is process:
                return known
        now_s = asyncio.get_running_loop().time()
        execution = Execution(
            run_id=assignment.run_id,
            number=assignment.execution,
            process=process,
            starts_s=now_s,
            ends_s=now_s + (0.001 if process.is_broken else duration_s),
            stdout=f"{assignment.run_id} {self._task.alloc.id} {len(self._ledger)}",
            has_failed=process.is_broken or assignment.meta["ends"] == "failed",
        )
        self._ledger.append(execution)
        return execution

    def _outcome(self, execution: Execution) -> Outcome:
        return Outcome(
            run_id=execution.run_id,
            execution=execution.number,
            ending="failed" if execution.has_failed else "succeeded",
            printed=TaskOutput(task=self._task.task.name, stdout=execution.stdout),
        )

    def _process(self) -> Process | None:
        alloc_id = self._task.alloc.id
        running = self._driver.running()
        return next((process for process in running if process.config.alloc_id == alloc_id), None)
