"""Run the `before-backup` and `after-backup` actions of the tasks that use a volume.

The job declares them, so permission to back up a volume is not permission to run commands in its tasks.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable

from nomadpy.agent.drivers.base import no_input
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.runtime.errors import NomadError, NotFoundError

BEFORE, AFTER = "before-backup", "after-backup"
ACTION_TIMEOUT_S = 600.0


@contextlib.asynccontextmanager
async def quiesced(tasks: Iterable[TaskRunner]) -> AsyncIterator[None]:
    """Run `after-backup` even if `before-backup` or the backup failed. Raises BackupError."""
    async with contextlib.AsyncExitStack() as stack:
        for task in tasks:
            stack.push_async_callback(_run_action, task, AFTER)
            await _run_action(task, BEFORE)
        yield


async def _run_action(task: TaskRunner, name: str) -> None:
    """The action's output is not shown, because it may contain secrets."""
    if not task.is_running:
        return
    try:
        command = await task.action(name)
    except NotFoundError:
        return
    problem = "finished without an exit code"
    try:
        async with asyncio.timeout(ACTION_TIMEOUT_S):
            async for piece in task.exec(command, tty=False, inputs=no_input()):
                if piece.channel == "exit":
                    problem = f"exited with code {piece.exit_code}" if piece.exit_code else ""
    except TimeoutError:
        problem = f"timed out after {ACTION_TIMEOUT_S:g} seconds"
    except NomadError as error:
        problem = f"could not run: {error.message}"
    if problem:
        raise BackupError(
            f'action "{name}" of task "{task.name}" {problem}; to see its output, run it with '
            "`nomadpy job action`"
        )
