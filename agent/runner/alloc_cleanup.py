"""Remove an allocation from its node: workloads, hook side effects, directories and stored state."""

import asyncio
from collections.abc import Callable

from nomadpy.agent.alloc_dir.task_dir import DirectoryError
from nomadpy.agent.hooks.base import HookedAlloc
from nomadpy.agent.hooks.executor import HookWalk
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff

log = logs.get(__name__)

_MAX_CLEANUP_S = 300.0


class AllocCleanup:
    """Cleans up after one allocation."""

    def __init__(
        self,
        context: RunnerContext,
        alloc_id: str,
        tasks: list[TaskRunner],
        hooks: HookWalk[HookedAlloc],
    ) -> None:
        self._context = context
        self._alloc_id = alloc_id
        self._tasks = tasks
        self._hooks = hooks
        self._cleaning = asyncio.Lock()
        self._log = log.bind(alloc_id=alloc_id)

    @property
    def is_undone(self) -> bool:
        """Whether drivers and hooks have left nothing on the host."""
        return self._hooks.is_undone and all(runner.is_undone for runner in self._tasks)

    async def remove(self) -> bool:
        """Remove the directories and the stored state. False when the state is still stored."""
        try:
            await self._context.directories.remove(self._alloc_id)
        except DirectoryError as cause:
            self._log.error("failed to remove allocation directory", error=cause.message)
        try:
            await self._context.state.delete_alloc(self._alloc_id)
        except OSError as cause:
            self._log.error("failed to remove allocation record", error=str(cause))
            return False
        return True

    async def kill_workloads(self, *, ended: bool) -> None:
        """Kill all workloads, bypassing the state machines. ended: every task is already permanently dead."""
        if not ended:
            await self._hooks.before_stop()
        async with asyncio.TaskGroup() as group:
            for runner in self._tasks:
                group.create_task(runner.kill_now(), name=f"kill {runner.task_id}")
        if ended:
            await self._hooks.stop_rest()
        else:
            await self._hooks.stop()

    async def clean_up(self) -> None:
        """Remove anything that drivers and hooks left behind, for example after an agent crash. A no-op if there is nothing."""
        async with self._cleaning:
            for runner in self._tasks:
                await runner.clean_up()
            await self._hooks.stop_rest()

    async def retry(self, until: Callable[[], bool]) -> None:
        """Retry a failed cleanup until it succeeds or `until` is true."""
        backoff = Backoff(self._context.entropy, first_s=1.0, most_s=_MAX_CLEANUP_S)
        while not until() and not (
            self._hooks.is_clean and all(runner.is_clean for runner in self._tasks)
        ):
            await asyncio.sleep(backoff.next_s())
            await self.clean_up()
