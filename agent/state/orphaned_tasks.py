"""Stop the tasks of unknown allocations after the client's local state was corrupted or lost.

Servers mark those tasks as lost and reschedule them, so any that kept running would be unmanaged duplicates.
"""

from collections.abc import Callable, Container, Mapping

from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.drivers.base import DriverError, EndsStrays
from nomadpy.runtime import logs

log = logs.get(__name__)


async def end_strays(
    drivers: Mapping[str, object],
    directories: TaskDirectories,
    known: Container[str],
    on_orphan: Callable[[str, str], None] = lambda *_: None,
) -> None:
    """Stop the tasks of every allocation directory that is not `known`, leaving the directories in place.

    drivers: called in order; includes hooks, which must be cleaned up after the tasks that depend on them.
    """
    capable = {name: driver for name, driver in drivers.items() if isinstance(driver, EndsStrays)}
    if not capable:
        return
    for alloc_id in await directories.known():
        if alloc_id not in known:
            await stop_orphan(capable, directories, alloc_id, on_orphan)


async def stop_orphan(
    drivers: Mapping[str, object],
    directories: TaskDirectories,
    alloc_id: str,
    on_orphan: Callable[[str, str], None] = lambda *_: None,
) -> bool:
    """Stop one allocation's tasks. Returns False if any may still be running.

    on_orphan: gets the allocation ID and a description of what was stopped.
    """
    all_stopped = True
    for name, driver in drivers.items():
        if not isinstance(driver, EndsStrays):
            continue
        try:
            stopped = await driver.end_strays(alloc_id, directories.root(alloc_id))
        except (DriverError, OSError) as cause:
            log.warning(
                "tasks of an unknown allocation may still be running",
                alloc_id=alloc_id,
                driver=name,
                error=str(cause),
            )
            all_stopped = False
            continue
        if stopped:
            on_orphan(alloc_id, "tasks")
            log.warning(
                "stopped tasks of an unknown allocation",
                alloc_id=alloc_id,
                driver=name,
                tasks=stopped,
            )
    return all_stopped
