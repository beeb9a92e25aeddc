"""Disk limits: when an allocation fails, when it is only warned, and how often usage is measured."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace
from typing import Any

import pytest

from nomadpy.agent.alloc_dir.task_dir import MemoryDirectories
from nomadpy.agent.hooks.base import HookState
from nomadpy.agent.hooks.disk_limit import COUNT_EVERY_S, DiskLimitHook
from nomadpy.models.jobs.job import EphemeralDisk
from tests.support.agent.agent_world import LoopClock, allocation

MIB = 1 << 20


class Disk(MemoryDirectories):
    """A fake disk with adjustable usage."""

    def __init__(self) -> None:
        super().__init__()
        self.usage_bytes = 1000 * MIB
        self.used = 0
        self.scans = 0
        self.readings = 0

    async def disk_used_bytes(self) -> int:
        self.readings += 1
        await asyncio.sleep(0)
        return self.usage_bytes

    async def used_bytes(self, alloc_id: str) -> int:
        self.scans += 1
        return self.used


class Subject:
    """An allocation with a given disk size that records its events."""

    def __init__(self, size_mb: int) -> None:
        self.alloc = allocation(group={"ephemeral_disk": EphemeralDisk(size_mb=size_mb)})
        self.messages: list[str] = []
        self.failed = ""

    def say(self, message: str) -> None:
        self.messages.append(message)

    def fail(self, reason: str) -> None:
        self.failed = reason


async def nothing(_state: bytes) -> None:
    """Discard the hook's state."""


async def watch(subject: Any, disk: Disk, seconds: float, **kwargs: Any) -> None:
    """Let the hook run for a time."""
    hook = DiskLimitHook(disk, LoopClock(), **kwargs)
    try:
        async with asyncio.timeout(seconds):
            await hook.run(subject, HookState(b"", nothing))
    except TimeoutError:
        return


@pytest.mark.parametrize(("size_mb", "enforced"), [(300, True), (500, False)])
async def test_an_allocation_without_a_size_is_only_warned_once(
    size_mb: int, enforced: bool
) -> None:
    subject, disk = Subject(size_mb), Disk()
    disk.used = 600 * MIB
    await watch(subject, disk, 300, enforced=enforced)
    (message,) = subject.messages
    assert f"uses 600 MiB of disk, but its limit is {size_mb} MiB" in message
    assert subject.failed == ""


async def test_exceeding_an_explicit_size_fails_the_allocation() -> None:
    subject, disk = Subject(500), Disk()
    disk.used = 500 * MIB
    await watch(subject, disk, 300)
    assert subject.failed == ""
    disk.used += 1
    await watch(subject, disk, 300)
    assert "uses 501 MiB of disk, but its limit is 500 MiB" in subject.failed


async def test_files_are_counted_each_minute_or_when_the_disk_has_filled() -> None:
    subject, disk = Subject(500), Disk()
    disk.used = 100 * MIB
    await watch(subject, disk, 10 * COUNT_EVERY_S)
    assert disk.scans <= 11
    disk.scans = 0

    async def fill() -> None:
        await asyncio.sleep(7)
        disk.usage_bytes += 450 * MIB
        disk.used += 450 * MIB

    async with asyncio.TaskGroup() as group:
        group.create_task(fill())
        group.create_task(watch(subject, disk, 20))
    assert "550 MiB" in subject.failed
    assert disk.scans == 2


@pytest.mark.parametrize(("percent", "evicted"), [(94, [False, False]), (95, [False, True])])
async def test_only_a_full_disk_evicts_and_the_worst_offender_goes_first(percent, evicted) -> None:
    async def host_stats() -> Any:
        disk_stats = SimpleNamespace(used=percent, available=100 - percent)
        return SimpleNamespace(alloc_dir_stats=disk_stats, memory=None)

    disk, subjects = Disk(), [Subject(500), Subject(100)]
    subjects[1].alloc = allocation(number=2, group={"ephemeral_disk": EphemeralDisk(size_mb=100)})
    disk.used = 600 * MIB
    hook = DiskLimitHook(disk, LoopClock(), enforced=False, evict_percent=95, host_stats=host_stats)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            for subject in subjects:
                group.create_task(hook.run(subject, HookState(b"", nothing)))
    assert [len(subject.messages) for subject in subjects] == [1, 1]
    assert [subject.failed.startswith("Evicted") for subject in subjects] == evicted


async def test_allocations_share_each_reading_of_the_disk() -> None:
    disk = Disk()
    hook = DiskLimitHook(disk, LoopClock())
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(12):
            await asyncio.gather(
                *(hook.run(Subject(500), HookState(b"", nothing)) for _ in range(20))
            )
    assert disk.readings == 3
