"""Warm workers without sockets. A run's parameters say how long it takes and how it ends."""

import asyncio
from dataclasses import dataclass

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.workers.exchange import BrokenError, UnsentError
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.run_files import TaskOutput
from nomadpy.models.jobs.workers import Outcome
from nomadpy.simulator.real_agents.scripted_tasks import Process, ScriptedDriver


@dataclass(frozen=True)
class Execution:
    """Work that a task does until its end or the task's, even if the agent dies. stdout: unique to this execution."""

    run_id: str
    process: Process
    ends_s: float
    stdout: str

    @property
    def is_active(self) -> bool:
        """Whether the task is still working on it."""
        return not self.process.ended.done() and asyncio.get_running_loop().time() < self.ends_s


class ScriptedExchange:
    """An Exchange that adds everything that its task executes to a ledger."""

    def __init__(self, task: HookedTask, driver: ScriptedDriver, ledger: list[Execution]) -> None:
        self._task = task
        self._driver = driver
        self._ledger = ledger

    async def probe(self) -> str:
        """See Exchange."""
        return "" if self._process() else "nothing listens"

    async def fetch_inputs(self, assignment: Assignment) -> str:  # noqa: ARG002
        """See Exchange."""
        return ""

    async def send(self, assignment: Assignment) -> Outcome:
        """See Exchange."""
        process = self._process()
        if process is None:
            raise UnsentError
        duration_s = float(assignment.meta["seconds"])
        execution = Execution(
            run_id=assignment.run_id,
            process=process,
            ends_s=asyncio.get_running_loop().time() + duration_s,
            stdout=f"{assignment.run_id} {self._task.alloc.id} {len(self._ledger)}",
        )
        self._ledger.append(execution)
        await asyncio.wait([process.ended], timeout=duration_s)
        if process.ended.done():
            raise BrokenError("the worker exited")
        return Outcome(
            run_id=assignment.run_id,
            execution=assignment.execution,
            ending="failed" if assignment.meta["ends"] == "failed" else "succeeded",
            printed=TaskOutput(task=self._task.task.name, stdout=execution.stdout),
        )

    async def store(self, outcome: Outcome) -> Outcome:
        """See Exchange."""
        return outcome

    async def close(self) -> None:
        """See Exchange."""

    def _process(self) -> Process | None:
        alloc_id = self._task.alloc.id
        running = self._driver.running()
        return next((process for process in running if process.config.alloc_id == alloc_id), None)
