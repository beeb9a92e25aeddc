"""Give an allocation its predecessor's ephemeral disk if the group requests it.

The tasks start with an empty disk only if the data is gone, and the allocation's description then reports that. If the data exists but
cannot be transferred, the allocation fails, and its replacement tries again.
"""

import itertools
from functools import partial

from nomadpy.agent.alloc_dir.disk_migration import BringsDisk, DiskGoneError
from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState, Prepared, SetupError
from nomadpy.agent.task_env import group_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import (
    DISK_LOST,
    has_started,
    is_retired,
    keeps_disk,
    may_inherit,
)
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.runtime.errors import NomadError

_INHERITED = b"inherited"


class DiskHook(AllocHook):
    """The group's `ephemeral_disk` block. Its state is the outcome: _INHERITED, or a description of the loss."""

    name = "disk"

    def __init__(self, directories: TaskDirectories, migration: BringsDisk) -> None:
        """migration: fetches disks from other nodes."""
        self._directories = directories
        self._migration = migration

    async def prepare(self, subject: HookedAlloc, state: HookState) -> Prepared:
        """See Hook. If the agent dies partway, it starts over without losing data that was already transferred."""
        alloc = subject.alloc
        if alloc.previous_allocation and keeps_disk(alloc) and not (subject.resumed or state.saved):
            subject.handover.in_progress = True
            subject.look_again()
            try:
                loss = await self._inherit(subject)
            finally:
                subject.handover.in_progress = False
                subject.look_again()
            if loss:
                subject.say(loss)
            await state.save(loss.encode() or _INHERITED)
        if state.saved not in (b"", _INHERITED):
            subject.handover.disk_loss = state.saved.decode()
        return Prepared()

    async def _inherit(self, subject: HookedAlloc) -> str:
        """Return a description of the data that is gone, or "". Raises SetupError."""
        chain = subject.handover.predecessors
        # Oldest first: a later one has the data only if it took it over and was then replaced before it started.
        sources = list(itertools.takewhile(partial(may_inherit, subject.alloc), chain))[::-1]
        reasons: list[str] = []
        has_data = False
        for source in sources:
            is_local = source.node_id == subject.alloc.node_id
            # An interrupted move can leave the data spread over several local directories.
            if has_data and not is_local:
                continue
            try:
                await (self._adopt if is_local else self._fetch)(subject, source)
                has_data = True
            except DiskGoneError as cause:
                reasons.append(cause.message)
        if has_data or len(sources) < len(chain) or any(map(is_retired, chain)):
            return ""
        oldest = sources[0] if sources else subject.alloc
        if sources and has_started(oldest):
            return _describe_loss(oldest.id, reasons[0])
        if oldest.previous_allocation:
            return _describe_loss(oldest.previous_allocation, "it was garbage collected")
        return ""

    async def _adopt(self, subject: HookedAlloc, source: Allocation) -> None:
        if not terminal(source):
            raise DiskGoneError("it is still running")
        tasks = [task.name for task in group_of(subject.alloc).tasks or []]
        try:
            adopted = await self._directories.adopt(subject.alloc.id, source.id, tasks)
        except DirectoryError as cause:
            raise SetupError(_describe_failure(source, cause), recoverable=True) from cause
        if not adopted:
            raise DiskGoneError("its directory was removed")

    async def _fetch(self, subject: HookedAlloc, source: Allocation) -> None:
        disk = group_of(subject.alloc).ephemeral_disk
        if disk is None or not disk.migrate:
            raise DiskGoneError(
                f'it is on node "{source.node_name}", and ephemeral_disk.migrate is not set'
            )
        try:
            await self._migration.fetch(subject.alloc, source, subject.say)
        except DiskGoneError:
            raise
        except NomadError as cause:
            raise SetupError(_describe_failure(source, cause)) from cause


def _describe_loss(alloc_id: str, reason: str) -> str:
    return f"{DISK_LOST}, without the data of allocation {alloc_id[:8]}: {reason}"


def _describe_failure(source: Allocation, cause: NomadError) -> str:
    return (
        f"Failed to migrate ephemeral disk from allocation {source.id}: {cause.message}. "
        f'The data is still on node "{source.node_name}". '
        "To start without it, set sticky and migrate to false in the ephemeral_disk block"
    )
