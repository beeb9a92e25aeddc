"""Keep a running task's limits at the size that its allocation specifies, if it has `resize = "in-place"`.

Nothing is stored. After an agent restart, the driver compares the task's real limits with its allocation.
"""

from collections.abc import Callable

import msgspec

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import DriverError, ResizesTasks
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.task_setup import TaskSetup
from nomadpy.models.allocations.sizes import RESIZE_PENDING, RESIZED
from nomadpy.models.jobs.resizing import HARD_LIMIT, is_resizable, wants_resizing
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most

RETRY_S = 5.0


class _Size(msgspec.Struct, frozen=True):
    cpu: int = 0
    memory_mb: int = 0
    memory_max_mb: int = 0
    hard_limit: object = None

    def __str__(self) -> str:
        hard_limit = None if self.hard_limit == -1 else self.hard_limit
        limit = hard_limit or max(self.memory_max_mb, 0)
        text = f"{self.cpu} MHz and {self.memory_mb} MiB"
        return f"{text}, with a limit of {limit} MiB" if limit else text


class TaskResize:
    """The size of one task's workload. problem: why the last attempt to resize it failed, or ""."""

    def __init__(
        self, context: RunnerContext, setup: TaskSetup, changed: Callable[[], None]
    ) -> None:
        """changed: called when a resize has finished."""
        self._context = context
        self._setup = setup
        self._changed = changed
        self._applied = self._requested()
        self._is_verified = False
        self._reported_pending: _Size | None = None
        self.problem = ""

    @property
    def is_pending(self) -> bool:
        """Whether the workload, if there is one, may have limits other than those of its allocation."""
        task = self._setup.task
        if not wants_resizing(task) or (self._is_verified and self._applied == self._requested()):
            return False
        return is_resizable(task)

    def starting(self) -> None:
        """Record that the next start has just been configured, and so has the current size."""
        self._applied, self._is_verified = self._requested(), True
        self._reported_pending, self.problem = None, ""

    async def follow(self, attempt: int) -> None:
        """Apply each new size to this start of the task, until canceled."""
        if not self._is_verified:
            # The stored allocation can be older than the limits that the last agent process applied.
            await self._context.contacted.wait()
        while True:
            upcoming = self._setup.updates.upcoming
            if self.is_pending and not await self._apply(attempt):
                await wait_at_most(upcoming, RETRY_S)
            else:
                await upcoming.wait()

    async def _apply(self, attempt: int) -> bool:
        size = self._requested()
        # Whatever happens, the task may have a part of the new size afterward.
        self._is_verified = False
        try:
            driver = self._setup.driver()
            if not isinstance(driver, ResizesTasks):
                raise DriverError(f'driver "{driver.name}" cannot resize tasks')
            has_new_limit = await driver.resize(await self._setup.current_config(attempt))
        except (NomadError, OSError) as cause:
            self._report_pending(size, str(cause))
            return False
        if size != self._requested():
            # The allocation changed in the meantime, so either size may have been applied.
            return True
        if has_new_limit or self.problem or size != self._applied:
            self._setup.say(f"Resized to {size} without a restart", kind=RESIZED)
        self.starting()
        self._changed()
        return True

    def _report_pending(self, size: _Size, problem: str) -> None:
        self.problem = problem
        if size != self._reported_pending:
            self._reported_pending = size
            self._setup.say(
                f"Waiting to resize to {size}: {problem}. To apply the size now, restart the task",
                kind=RESIZE_PENDING,
            )

    def _requested(self) -> _Size:
        task = self._setup.task
        resources = task_env.task_resources(self._setup.alloc, task.name)
        if resources is None:
            return _Size()
        memory, hard_limit = resources.memory, (task.config or {}).get(HARD_LIMIT)
        return _Size(resources.cpu.cpu_shares, memory.memory_mb, memory.memory_max_mb, hard_limit)
