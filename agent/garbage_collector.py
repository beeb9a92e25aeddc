"""Garbage collect terminal allocations, oldest first, when there are too many, they are too old, or the disk is full.

Failed allocations are collected last, because their logs are the most likely to be needed.

An allocation is collected only after the servers acknowledge its terminal status, so only its files are lost. A sticky or
migrating disk is kept until its replacement has started, unless an operator collects that very allocation.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.alloc_sync import AllocSync
from nomadpy.agent.orphans.sweep import OrphanSweep
from nomadpy.models.allocations.handover import UNPLACED_RETENTION_NS
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.clock_jumps import steady_s
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

_CLEANUP_WAIT_S = 10.0


class GarbageLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Garbage collection limits.

    interval_s: how often to check. max_allocs: counts all allocations on the node. max_age_s: time since the
    allocation stopped; 0 for no limit. disk_percent, inode_percent: the usage of disk space and of inodes above
    which the oldest are collected.
    """

    interval_s: float = 60.0
    max_allocs: int = 50
    max_age_s: float = 0.0
    disk_percent: float = 80.0
    inode_percent: float = 70.0


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """A terminal allocation that can be collected."""

    alloc_id: str
    finished_ns: int
    failed: bool = False


def choose(
    ended: Sequence[Ended],
    limits: GarbageLimits,
    *,
    total: int,
    disk_percent: float,
    now_ns: int,
    inode_percent: float = 0.0,
) -> list[str]:
    """Choose allocations to collect, oldest first and failed ones last. For a full disk, returns one at a time."""
    oldest = sorted(ended, key=lambda e: (e.failed, e.finished_ns, e.alloc_id))
    surplus = max(total - limits.max_allocs, 0)
    chosen = [e.alloc_id for e in oldest[:surplus]]
    if limits.max_age_s > 0:
        before_ns = now_ns - int(limits.max_age_s * SECOND)
        chosen += [e.alloc_id for e in oldest[surplus:] if e.finished_ns < before_ns]
    is_full = disk_percent > limits.disk_percent or inode_percent > limits.inode_percent
    if not chosen and oldest and is_full:
        chosen = [oldest[0].alloc_id]
    return chosen


class GarbageCollector:
    """Garbage collects a node's terminal allocations."""

    def __init__(
        self,
        sync: AllocSync,
        directories: TaskDirectories,
        clock: Clock,
        limits: GarbageLimits,
        orphans: OrphanSweep | None = None,
    ) -> None:
        self._orphans = orphans
        self._sync = sync
        self._directories = directories
        self._clock = clock
        self._limits = limits

    async def run(self) -> None:
        """Collect periodically, forever."""
        if self._orphans is not None:
            await self._sync.restored.wait()
            await self._orphans.sweep()
            await self._orphans.sweep_containers()
        while True:
            await asyncio.sleep(self._limits.interval_s)
            await self.collect()

    async def collect(self) -> None:
        """Collect the allocations that exceed the limits."""
        if self._orphans is not None and self._sync.restored.is_set():
            # First, because the records in an allocation's directory help to find its processes.
            await self._orphans.sweep()
        tried: set[str] = set()
        while True:
            chosen = choose(
                [e for e in self._collectable() if e.alloc_id not in tried],
                self._limits,
                total=len(self._sync.runners),
                disk_percent=await self._directories.disk_used_percent(),
                inode_percent=await self._directories.inodes_used_percent(),
                now_ns=self._clock.now_ns(),
            )
            if not chosen:
                break
            for alloc_id in chosen:
                tried.add(alloc_id)
                await self._remove_unless_awaited(alloc_id)
        await self._remove_orphans()
        await self._sync.remove_orphaned_records()

    async def collect_all(self) -> None:
        """Remove every terminal allocation, at an operator's request."""
        for finished in self._collectable():
            await self._remove_unless_awaited(finished.alloc_id)

    async def _remove_unless_awaited(self, alloc_id: str) -> None:
        runner = self._sync.runners.get(alloc_id)
        # A jump of the clock must not end the wait for a replacement.
        is_steady = steady_s(self._clock) * SECOND >= UNPLACED_RETENTION_NS
        if runner and not await self._sync.chains.is_disk_awaited(
            runner.alloc, self._clock.now_ns() if is_steady else 0
        ):
            log.info("allocation garbage collected", alloc_id=alloc_id)
            await self._sync.remove(alloc_id)

    async def collect_one(self, alloc_id: str) -> bool:
        """Remove one terminal allocation. Returns False if it is still active."""
        runner = self._sync.runner(alloc_id)
        if all(state.state == "dead" for state in runner.states().values()):
            # The servers can show it as complete while its cleanup is still running.
            await wait_at_most(runner.finished, _CLEANUP_WAIT_S)
        if not runner.is_terminal:
            return False
        await self._sync.remove(alloc_id)
        return True

    def _collectable(self) -> list[Ended]:
        return [
            Ended(
                alloc_id=alloc_id,
                finished_ns=runner.finished_ns,
                failed=any(state.failed for state in runner.states().values()),
            )
            for alloc_id, runner in sorted(self._sync.runners.items())
            if runner.is_terminal and self._sync.outbox.has_arrived(alloc_id)
        ]

    async def _remove_orphans(self) -> None:
        """Remove orphaned directories left by an agent that died while deleting an allocation."""
        if not self._sync.restored.is_set():
            return
        for alloc_id in await self._directories.known():
            if alloc_id not in self._sync.runners:
                try:
                    await self._directories.remove(alloc_id)
                except DirectoryError as cause:
                    log.warning(
                        "failed to remove orphaned directory",
                        alloc_id=alloc_id,
                        error=cause.message,
                    )
