"""Disk limits: when an allocation fails, when it is only warned, and how often usage is measured."""

import asyncio
import contextlib
from types import SimpleNamespace
from typing import Any

import pytest

from nomadpy.agent.alloc_dir.task_dir import MemoryDirectories
from nomadpy.agent.hooks.base import HookState
from nomadpy.agent.hooks.disk_limit import COUNT_EVERY_S, DiskLimitHook
from nomadpy.agent.node import container_files
from nomadpy.agent.node.pressure import Pressure, PressureLimits
from nomadpy.agent.resources import disk_usage as usage
from nomadpy.agent.resources.disk_usage import VolumeMeter
from nomadpy.config.model import Config
from nomadpy.daemon.diagnostics.alerts import HostChecks
from nomadpy.models.cluster.alerts import HostCheckRequest
from nomadpy.models.jobs.job import EphemeralDisk
from tests.support.agent.agent_world import LoopClock, allocation
from tests.support.waiting import until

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


class ContainerHost:
    """A node with two allocations. The first is 10 MiB over its size, and the second has a container."""

    def __init__(self, monkeypatch, *, separate, enforced=False):
        self.percent, self.stored, self.scans, self.separate = 50, 0, 0, separate
        self.small, self.large = Subject(300), Subject(500)
        self.large.alloc = allocation(
            number=2, group={"ephemeral_disk": EphemeralDisk(size_mb=500)}
        )
        monkeypatch.setattr(container_files, "disk_of", self.disk_of)
        directories = Disk()
        directories.used = 310 * MIB
        self.files = container_files.ContainerFiles({"docker": self}, LoopClock(), "/")
        self.hook = DiskLimitHook(
            directories,
            LoopClock(),
            enforced=enforced,
            evict_percent=0 if enforced else 95,
            host_stats=self.host_stats,
            containers=self.files,
        )

    def disk_of(self, path):
        if self.separate and path == "/":
            return usage.Disk(2, 50, 50)
        return usage.Disk(1, self.percent, 100 - self.percent)

    async def host_stats(self):
        disk = self.disk_of("/")
        stats = SimpleNamespace(used=disk.used, available=disk.free)
        return SimpleNamespace(alloc_dir_stats=stats, memory=None)

    def container_stores(self):
        return [self]

    def storage_root(self):
        return "/dev/shm"

    def task_ids(self):
        return [f"{self.large.alloc.id}/web"]

    async def stored_bytes(self, task_id):
        self.scans += 1
        return self.stored

    @contextlib.asynccontextmanager
    async def running(self):
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self.hook.run(subject, HookState(b"", nothing)))
                for subject in (self.small, self.large)
            ]
            yield
            for task in tasks:
                task.cancel()


@pytest.mark.parametrize("separate", [False, True])
async def test_the_container_that_filled_the_disk_is_evicted(monkeypatch, separate):
    host = ContainerHost(monkeypatch, separate=separate)
    async with host.running():
        await asyncio.sleep(600)
        assert host.scans == 0
        host.percent = 80
        await until(lambda: host.scans, seconds=600)
        host.percent, host.stored = 97, 900 * MIB
        await until(lambda: host.small.failed or host.large.failed, seconds=600)
    assert "900 MiB inside its containers" in host.large.failed
    assert ("the disk of /dev/shm" in host.large.failed) == separate
    assert host.small.failed == ""


async def test_container_files_do_not_count_against_a_strictly_enforced_size(monkeypatch):
    host = ContainerHost(monkeypatch, separate=False, enforced=True)
    host.percent, host.stored = 97, 900 * MIB
    async with host.running():
        await until(lambda: host.large.messages, seconds=600)
        await asyncio.sleep(300)
    assert host.large.failed == ""


@pytest.mark.real_time
async def test_a_full_engine_disk_stops_placements_and_its_report_names_the_largest_user(
    monkeypatch,
):
    host = ContainerHost(monkeypatch, separate=True, enforced=True)
    host.percent, host.stored = 97, 900 * MIB
    pressure = Pressure(
        PressureLimits(), host.host_stats, lambda: None, host.files.separate_percent
    )
    await pressure.look()
    assert pressure.text == "disk at least 95% full"
    agent = SimpleNamespace(
        config=SimpleNamespace(alloc_dir="/"),
        disk_limits=host.hook,
        container_files=host.files,
        volumes=SimpleNamespace(meter=VolumeMeter(list, lambda: None)),
        memory=None,
    )
    async with host.running():
        await until(lambda: host.large.messages)
        checks = HostChecks(Config(data_dir="/"), LoopClock(), agent)
        report = await checks.handle(None, HostCheckRequest())
    (disk,) = (disk for disk in report.disks if disk.path == "/dev/shm")
    assert disk.message.endswith(f"used by allocation {host.large.alloc.id[:8]} (900 MiB)")
