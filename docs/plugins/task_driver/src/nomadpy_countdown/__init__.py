"""A single-file task driver whose tasks log a countdown. Use it as a template for a real driver."""

import asyncio
import math
import time
from pathlib import Path

from nomadpy.agent.drivers.base import ExitResult, Started, TaskHandle, TaskNotFoundError
from nomadpy.agent.drivers.plugin import TaskDriver


class CountdownDriver(TaskDriver):
    """`driver = "countdown"`, with `config { from = 10 }`. The operator sets the pace: `plugin "countdown" { config { pause_s } }`."""

    def __init__(self, name, config):
        super().__init__(name, config)
        self.pause_s = float(config.get("pause_s", 1.0))
        self.tasks = {}

    def validate(self, config):
        """Return the errors that prevent the task from starting."""
        return [] if int(config.get("from", 0)) > 0 else ["from must be a number above 0"]

    async def start(self, task):
        """Start the task. Only the handle's state survives an agent restart."""
        state = {"ends": time.time() + int(task.config["from"]) * self.pause_s}
        self.take_up(task, state)
        return Started(handle=TaskHandle(driver=self.name, task_id=task.id, state=state))

    async def recover(self, handle, task):
        """Resume the countdown after an agent restart, accounting for the elapsed time."""
        if not handle.state:
            raise TaskNotFoundError(f"{task.id} was never started")
        self.take_up(task, handle.state)

    def take_up(self, task, state):
        """Count in a task of the event loop, so `wait` and `stop` have something to wait for."""
        log = Path(task.paths.logs) / f"{task.task}.stdout.0"
        first = math.ceil((state["ends"] - time.time()) / self.pause_s)
        self.tasks[task.id] = asyncio.create_task(self.count(log, first, state["ends"]))

    async def count(self, log, first, ends):
        """Blocking calls belong in a thread: others share this event loop."""
        for number in range(first, 0, -1):
            await asyncio.to_thread(self.write, log, f"{number}\n")
            await asyncio.sleep(ends - (number - 1) * self.pause_s - time.time())

    @staticmethod
    def write(log, text):
        """Logs are files that the agent reads: <task>.stdout.0 and <task>.stderr.0."""
        with log.open("a") as file:
            file.write(text)

    async def wait(self, task_id):
        """A cancelled `wait` leaves the countdown alone."""
        await asyncio.wait([self.tasks[task_id]])
        return ExitResult(exit_code=130 if self.tasks[task_id].cancelled() else 0)

    async def stop(self, task_id, *, signal, timeout_s):
        """Stop the countdown. It needs no signal or grace period."""
        self.tasks[task_id].cancel()
        await asyncio.wait([self.tasks[task_id]])

    async def destroy(self, task_id):
        """Release a finished task."""
        self.tasks.pop(task_id, None)
