"""Reuse or migrate the previous allocation's ephemeral disk if the group requests it. Best effort."""

from __future__ import annotations

from nomadpy.agent.alloc_dir.disk_migration import BringsDisk
from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState, Prepared
from nomadpy.agent.task_env import group_of
from nomadpy.runtime import logs

log = logs.get(__name__)


class DiskHook(AllocHook):
    """The group's `ephemeral_disk` block."""

    name = "disk"

    def __init__(self, directories: TaskDirectories, migration: BringsDisk) -> None:
        """migration: fetches disks from other nodes."""
        self._directories = directories
        self._migration = migration

    async def prepare(self, subject: HookedAlloc, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook. If the agent dies partway, it starts over without losing data that was already transferred."""
        alloc = subject.alloc
        group = group_of(alloc)
        disk, previous_id = group.ephemeral_disk, alloc.previous_allocation
        if subject.resumed or disk is None or not (disk.sticky or disk.migrate) or not previous_id:
            return Prepared()
        known = log.bind(alloc_id=alloc.id)
        if previous_id in subject.still_running:
            known.info(
                "ephemeral disk is still in use by the previous allocation", previous=previous_id
            )
            return Prepared()
        tasks = [task.name for task in group.tasks or []]
        try:
            adopted = await self._directories.adopt(alloc.id, previous_id, tasks)
        except DirectoryError as cause:
            known.warning("failed to reuse ephemeral disk", error=cause.message)
            return Prepared()
        if disk.migrate and not adopted:
            await self._migration.bring(alloc, disk, tasks, subject.say)
        return Prepared()
