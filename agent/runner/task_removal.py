"""Remove a task from its driver, including after a start or recovery whose outcome is unknown."""

import contextlib

from nomadpy.agent.drivers.base import Driver, TaskConfig, TaskHandle, TaskPaths
from nomadpy.agent.drivers.cleanup import KeepsFiles, PurgesTasks
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NotFoundError

log = logs.get(__name__)

_KILL_TIMEOUT_S = 1.0


async def remove_task(driver: Driver, task_id: str, paths: TaskPaths) -> str:
    """Remove a task that is no longer managed. Returns why something may remain, or ""."""
    try:
        with contextlib.suppress(NotFoundError):
            await driver.destroy(task_id)
    except Exception as cause:  # noqa: BLE001 - a failed cleanup must not stop the allocation's other tasks
        reason = _describe(task_id, cause)
        if not isinstance(driver, PurgesTasks):
            return reason
    return await purge_task(driver, task_id, paths)


async def purge_task(driver: Driver | None, task_id: str, paths: TaskPaths) -> str:
    """Remove all attempts of a task, if the driver can find them. Returns why something may remain, or ""."""
    try:
        if isinstance(driver, PurgesTasks):
            await driver.purge_task(task_id, paths)
    except Exception as cause:  # noqa: BLE001 - as in remove_task
        return _describe(task_id, cause)
    return ""


async def shelve_task(driver: Driver | None, task_id: str, paths: TaskPaths) -> str:
    """Like `purge_task`, but keep the task's files for its next start."""
    try:
        if isinstance(driver, KeepsFiles):
            await driver.shelve_task(task_id, paths)
    except Exception as cause:  # noqa: BLE001 - as in remove_task
        return _describe(task_id, cause)
    return ""


async def discard_files(driver: Driver | None, task_id: str, paths: TaskPaths) -> str:
    """Remove what `shelve_task` kept. Returns why something may remain, or ""."""
    try:
        if isinstance(driver, KeepsFiles):
            await driver.discard_files(task_id, paths)
    except Exception as cause:  # noqa: BLE001 - as in remove_task
        return _describe(task_id, cause)
    return ""


async def abort_start(driver: Driver, task: TaskConfig) -> str:
    """Undo a start that raised, since the task may be running anyway. Returns why something may remain, or ""."""
    if isinstance(driver, PurgesTasks):
        return await purge_task(driver, task.id, task.paths)
    # Plugins promise to leave nothing behind, so a failure of this extra check does not block a restart.
    try:
        with contextlib.suppress(NotFoundError):
            await driver.recover(TaskHandle(driver=driver.name, task_id=task.id), task)
            await driver.stop(task.id, signal="SIGKILL", timeout_s=_KILL_TIMEOUT_S)
            await driver.destroy(task.id)
    except Exception as cause:  # noqa: BLE001 - as in remove_task
        _describe(task.id, cause)
    return ""


def _describe(task_id: str, cause: Exception) -> str:
    reason = str(cause) or type(cause).__name__
    log.warning("failed to remove a task from its driver", task=task_id, error=reason)
    return reason
