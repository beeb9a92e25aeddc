"""A driver with scripted tasks. They belong to the host, so they outlive the agent that started them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any

from nomadpy.agent.drivers.base import (
    DriverError,
    DriverFingerprint,
    DriverNetwork,
    ExecInput,
    ExecOutput,
    ExitResult,
    Started,
    TaskConfig,
    TaskHandle,
    TaskNotFoundError,
)
from nomadpy.models.nodes.stats import CpuStats, MemoryStats, ResourceUsage

KILLED = ExitResult(exit_code=137, signal=9)


@dataclass
class Script:
    """The script for one run of a task.

    - runs_s: the time until it exits, or None to run forever.
    - stop_s: the time that it takes to exit after the signal, or None to ignore the signal.
    - begins_alone: it starts even if the agent dies while starting it.
    - refuses_stop: how many times the driver fails to stop it.
    """

    runs_s: float | None = None
    exit_code: int = 0
    start_s: float = 0.0
    start_error: str = ""
    recoverable: bool = True
    stop_s: float | None = 0.0
    begins_alone: bool = False
    refuses_stop: int = 0


@dataclass
class Process:
    """One run of a task."""

    config: TaskConfig
    script: Script
    ended: asyncio.Future[ExitResult]
    signals: list[str] = field(default_factory=list)
    is_broken: bool = False
    """As a warm worker, it fails every run that it gets."""
    is_frozen: bool = False
    """As a warm worker, it responds to nothing."""

    def end(self, result: ExitResult) -> None:
        """Exit with this result. Later calls are ignored."""
        if not self.ended.done():
            self.ended.set_result(result)


class ScriptedDriver:
    """Runs the script that was set for each task, or the one that `choose` returns.

    `started` and `calls` record the requests in order. `exits` has the observed exits by task ID, and `broken` describes any
    driver contract violations.
    """

    def __init__(
        self, name: str = "scripted", choose: Callable[[TaskConfig], Script] | None = None
    ) -> None:
        self.name = name
        self.scripts: dict[str, list[Script]] = {}
        self.processes: dict[str, Process] = {}
        self.started: list[str] = []
        self.configs: list[TaskConfig] = []
        self.calls: list[str] = []
        self.exits: dict[str, list[ExitResult]] = {}
        self.broken: list[str] = []
        self.refuse_stop = 0
        self.network: DriverNetwork | None = None
        self.on_start: Callable[[Process], None] = lambda _: None
        self._choose = choose or self._next_script

    # -- simulation controls ----------------------------------------------------------------------

    def script(self, task: str, *scripts: Script) -> None:
        """Set what a task does; the last script repeats."""
        self.scripts[task] = list(scripts)

    def live(self) -> list[str]:
        """Return the sorted names of the running tasks."""
        return sorted(p.config.task for p in self.running())

    def running(self) -> list[Process]:
        """Return the running tasks, oldest first."""
        return [process for process in self.processes.values() if not process.ended.done()]

    def power_cut(self) -> None:
        """Stop and forget all tasks. The agent must already be dead."""
        for process in self.processes.values():
            process.ended.cancel()
        self.processes.clear()

    # -- see Driver -------------------------------------------------------------------------------

    async def fingerprint(self) -> DriverFingerprint:
        """The driver is always available."""
        return DriverFingerprint(detected=True, healthy=True, description="Healthy")

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Only `bad` is an error."""
        return ["command must not be empty"] if config.get("bad") else []

    async def start(self, task: TaskConfig) -> Started:
        """See Driver."""
        script = self._choose(task)
        self.calls.append(f"start {task.task}")
        try:
            await asyncio.sleep(script.start_s)
        except asyncio.CancelledError:
            if script.begins_alone and not script.start_error:
                self._begin(task, script)
            raise
        if script.start_error:
            raise DriverError(script.start_error, recoverable=script.recoverable)
        self._begin(task, script)
        return Started(
            handle=TaskHandle(driver=self.name, task_id=task.id, state={"n": len(self.started)}),
            network=self.network,
        )

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """See Driver."""
        self.calls.append(f"recover {task.task}")
        self._find(handle.task_id)

    async def wait(self, task_id: str) -> ExitResult:
        """See Driver."""
        return await asyncio.shield(self._find(task_id).ended)

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """See Driver."""
        process = self._find(task_id)
        if self.refuse_stop > 0 or process.script.refuses_stop > 0:
            self.refuse_stop = max(0, self.refuse_stop - 1)
            process.script.refuses_stop = max(0, process.script.refuses_stop - 1)
            raise DriverError("the runtime is busy")
        process.signals.append(signal)
        self.calls.append(f"stop {process.config.task}")
        stop_s = process.script.stop_s
        if signal == "SIGKILL":
            process.end(KILLED)
        elif stop_s is not None and stop_s < timeout_s:
            # The task has been signaled, so it exits even if the agent dies.
            result = ExitResult(exit_code=130, signal=2)
            asyncio.get_running_loop().call_later(stop_s, process.end, result)
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.shield(process.ended)
        except TimeoutError:
            process.end(KILLED)

    async def signal(self, task_id: str, signal: str) -> None:
        """See Driver."""
        self._find(task_id).signals.append(signal)

    async def destroy(self, task_id: str) -> None:
        """See Driver."""
        process = self._find(task_id)
        if not process.ended.done():
            self._record_violation(f"{task_id} is destroyed while it runs")
        self.calls.append(f"destroy {process.config.task}")
        del self.processes[task_id]

    async def end_strays(self, alloc_id: str, root: str) -> int:  # noqa: ARG002
        """See EndsStrays."""
        strays = [process for process in self.running() if process.config.alloc_id == alloc_id]
        for task_id, process in list(self.processes.items()):
            if process.config.alloc_id == alloc_id:
                process.end(KILLED)
                del self.processes[task_id]
        return len(strays)

    async def stats(self, task_id: str) -> ResourceUsage:
        """See Driver."""
        self._find(task_id)
        return ResourceUsage(memory_stats=MemoryStats(rss=1000), cpu_stats=CpuStats(percent=1.0))

    async def exec(
        self,
        task_id: str,  # noqa: ARG002
        command: list[str],
        *,
        tty: bool,  # noqa: ARG002
        inputs: AsyncIterator[ExecInput],
    ) -> AsyncIterator[ExecOutput]:
        """Echo the command, the input in uppercase, and the terminal size."""
        yield ExecOutput(channel="stdout", data=" ".join(command).encode())
        async for item in inputs:
            if item.closed:
                break
            if item.data:
                yield ExecOutput(channel="stderr", data=item.data.upper())
            if item.height:
                yield ExecOutput(channel="stdout", data=f"{item.height}x{item.width}".encode())
        yield ExecOutput(channel="exit", exit_code=3)

    async def close(self) -> None:
        """See Driver."""
        self.calls.append("close")

    # -- its tasks --------------------------------------------------------------------------------

    def _next_script(self, task: TaskConfig) -> Script:
        scripts = self.scripts.get(task.task, [Script()])
        return scripts.pop(0) if len(scripts) > 1 else scripts[0]

    def _begin(self, task: TaskConfig, script: Script) -> None:
        old = self.processes.get(task.id)
        if old is not None and not old.ended.done():
            self._record_violation(f"{task.id} is started while it runs")
        loop = asyncio.get_running_loop()
        process = Process(task, script, loop.create_future())
        process.ended.add_done_callback(lambda ended: self._note_end(task.id, ended))
        self.processes[task.id] = process
        self.started.append(task.task)
        self.configs.append(task)
        self.on_start(process)
        if script.runs_s is not None:
            loop.call_later(script.runs_s, process.end, ExitResult(exit_code=script.exit_code))

    def _note_end(self, task_id: str, finished: asyncio.Future[ExitResult]) -> None:
        if not finished.cancelled():
            self.exits.setdefault(task_id, []).append(finished.result())

    def _find(self, task_id: str) -> Process:
        process = self.processes.get(task_id)
        if process is None:
            raise TaskNotFoundError(f"no task {task_id}")
        return process

    def _record_violation(self, message: str) -> None:
        self.broken.append(message)
        raise AssertionError(message)
