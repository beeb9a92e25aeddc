"""Warn about allocations that exceed the size of their ephemeral disk or host volumes, and evict them if enforcement is on.

Usage covers the whole allocation directory: `alloc`, including logs, and each task's files. The client option
`ephemeral_disk.enforce` controls what happens after the warning:

| Value | An allocation over its size fails |
|---|---|
| `true`, or not set | immediately, unless its group has the default size, which few jobs were written for |
| `pressure` | when the node's disk is nearly full and no other allocation exceeds its size by more |
| `false` | never |

Files that a container writes outside that directory count only under pressure, and only on the disk that holds them.

Host volumes count as causes of disk pressure, so a minor offender is not evicted for a disk that a volume filled. With
`host_volumes.enforce`, the writers of such a volume fail if it exceeds its declared size.
"""

import asyncio
from collections.abc import Awaitable, Callable

from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState
from nomadpy.agent.hooks.volume_mounts import writes_to
from nomadpy.agent.node.container_files import SHARED, ContainerFiles
from nomadpy.agent.resources.disk_usage import Disk, VolumeMeter, VolumeUsage
from nomadpy.agent.task_env import group_of
from nomadpy.jobspec.canonical.defaults import EPHEMERAL_DISK
from nomadpy.models.nodes.stats import HostStats
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.ticks import next_tick

LOOK_EVERY_S = 5.0
COUNT_EVERY_S = 60.0
REUSE_S = 1.0
"""How long allocations share one reading of how full the disk is."""
EVICT_EVERY_S = 120.0
"""The minimum time between evictions, so that garbage collection can free the previous allocation's files."""
FULL_PERCENT = 99.0
"""The usage that counts as disk pressure when `pressure.disk` is disabled."""
_COUNTING_SHARE = 0.05
_MIB = 1024 * 1024


class _SharedReading:
    """The bytes in use on the disk. Each reading needs a thread, so allocations do not take their own."""

    def __init__(self, directories: TaskDirectories, clock: Clock) -> None:
        self._directories = directories
        self._clock = clock
        self._reading = asyncio.Lock()
        self._bytes = 0
        self._read_s = float("-inf")

    async def used_bytes(self) -> int:
        async with self._reading:
            if self._clock.monotonic() - self._read_s >= REUSE_S:
                self._bytes = await self._directories.disk_used_bytes()
                self._read_s = self._clock.monotonic()
        return self._bytes


class DiskUse:
    """One allocation's disk usage. Walking its files is expensive, but checking how full the disk is costs almost nothing."""

    def __init__(
        self,
        directories: TaskDirectories,
        clock: Clock,
        alloc_id: str,
        disk: _SharedReading | None = None,
    ) -> None:
        self._disk = disk or _SharedReading(directories, clock)
        self._directories = directories
        self._clock = clock
        self._alloc_id = alloc_id
        self._used = 0
        self._filled = 0
        self._counted_s = float("-inf")
        self._scan_duration_s = 0.0

    @property
    def used_bytes(self) -> int:
        """The result of the latest count."""
        return self._used

    async def over(self, limit: int) -> int:
        """Return the allocation's disk usage in bytes if it exceeds `limit`, or else 0.

        Files are counted when the disk has grown by the allocation's remaining quota, and every minute, since other
        allocations may have freed space. Counting takes at most 5% of the time.
        """
        now_s, filled = self._clock.monotonic(), await self._disk.used_bytes()
        age_s = now_s - self._counted_s
        due = age_s > COUNT_EVERY_S or self._used + max(0, filled - self._filled) > limit
        if due and age_s > self._scan_duration_s / _COUNTING_SHARE:
            self._used = await self._directories.used_bytes(self._alloc_id)
            self._filled, self._counted_s = filled, now_s
            self._scan_duration_s = self._clock.monotonic() - now_s
        return self._used if self._used > limit else 0


class DiskLimitHook(AllocHook):
    """The `size` of the group's `ephemeral_disk`, and the sizes of the host volumes that it writes to."""

    name = "disk-limit"

    def __init__(
        self,
        directories: TaskDirectories,
        clock: Clock,
        *,
        enforced: bool = True,
        evict_percent: float = 0.0,
        host_stats: Callable[[], Awaitable[HostStats]] | None = None,
        volumes: VolumeMeter | None = None,
        volume_stop_percent: float = 0.0,
        containers: ContainerFiles | None = None,
    ) -> None:
        """enforced: whether exceeding an explicit size fails an allocation immediately.

        evict_percent: how full the disk must be for the worst offender to fail; 0 for never. host_stats: measures that.
        volume_stop_percent: how full an oversized volume's disk must be for its writers to fail; 0 for never.
        """
        self._directories = directories
        self._clock = clock
        self._disk = _SharedReading(directories, clock)
        self._enforced = enforced
        self._evict_percent = evict_percent
        self._host_stats = host_stats
        self._volumes = volumes
        self._volume_stop_percent = volume_stop_percent
        self._containers = containers or ContainerFiles({}, clock, "")
        self._watched: dict[str, tuple[HookedAlloc, DiskUse]] = {}
        self._evicted_s = float("-inf")
        self._evicted_excess = 0
        self._recent_volumes: dict[str, tuple[VolumeUsage, float]] = {}

    async def run(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        alloc_id = subject.alloc.id
        use = DiskUse(self._directories, self._clock, alloc_id, self._disk)
        reported_mb = 0
        reported_volumes: set[str] = set()
        self._watched[alloc_id] = subject, use
        try:
            while True:
                limit_mb = _limit_mb(subject)
                is_over = limit_mb > 0 and await use.over(limit_mb * _MIB)
                if is_over and self._enforced and limit_mb != EPHEMERAL_DISK["SizeMB"]:
                    subject.fail(self._message(alloc_id, SHARED))
                    return
                await self._containers.poll()
                for disk in (SHARED, *self._containers.separate_disks()):
                    if not self._excess(alloc_id, disk):
                        continue
                    if limit_mb != reported_mb:
                        reported_mb = limit_mb
                        subject.say(self._message(alloc_id, disk))
                    elif await self._must_evict(alloc_id, disk):
                        name = f"the disk of {disk}" if disk else "the node's disk"
                        subject.fail(
                            f"Evicted because {name} is at least {self._evict_percent:g}% full. "
                            + self._message(alloc_id, disk)
                        )
                        return
                if reason := await self._check_volumes(subject, reported_volumes):
                    subject.fail(reason)
                    return
                await next_tick(LOOK_EVERY_S)
        finally:
            self._watched.pop(alloc_id, None)

    def users(self, disk: str) -> dict[str, int]:
        """Return the bytes that each allocation stores on a disk; see ContainerFiles for the disk's name."""
        return {alloc_id: self._used(alloc_id, disk) for alloc_id in self._watched}

    def _used(self, alloc_id: str, disk: str) -> int:
        in_directory = self._watched[alloc_id][1].used_bytes if disk == SHARED else 0
        return in_directory + self._containers.used_bytes(alloc_id, disk)

    def _excess(self, alloc_id: str, disk: str) -> int:
        limit_mb = _limit_mb(self._watched[alloc_id][0])
        return max(0, self._used(alloc_id, disk) - limit_mb * _MIB) if limit_mb > 0 else 0

    def _largest_excess(self, disk: str) -> int:
        return max((self._excess(alloc_id, disk) for alloc_id in self._watched), default=0)

    def _message(self, alloc_id: str, disk: str) -> str:
        containers_mb = self._containers.used_bytes(alloc_id, disk) // _MIB
        part = f" ({containers_mb} MiB inside its containers)" if containers_mb else ""
        return (
            f"The allocation uses {-(-self._used(alloc_id, disk) // _MIB)} MiB of disk{part}, but its limit is "
            f"{_limit_mb(self._watched[alloc_id][0])} MiB: raise `size` in `ephemeral_disk`, or write less data"
        )

    async def _must_evict(self, alloc_id: str, disk: str) -> bool:
        if not await self._is_worst_offender(alloc_id, disk):
            return False
        # Something else may have filled the disk since it was last measured.
        for subject, use in list(self._watched.values()):
            await use.over(_limit_mb(subject) * _MIB)
        await self._containers.refresh()
        if self._volumes is not None:
            await self._volumes.refresh()
        if not await self._is_worst_offender(alloc_id, disk):
            return False
        self._evicted_s = self._clock.monotonic()
        self._evicted_excess = self._excess(alloc_id, disk)
        return True

    async def _is_worst_offender(self, alloc_id: str, name: str) -> bool:
        disk = await self._measure(alloc_id, name) if self._evict_percent else None
        if disk is None or disk.percent < self._evict_percent:
            return False
        excess, largest = self._excess(alloc_id, name), self._largest_volume_excess(disk.device)
        return (
            self._clock.monotonic() - self._evicted_s >= EVICT_EVERY_S
            and excess >= max(1, self._largest_excess(name))
            and _causes_pressure(excess, largest, disk.used, disk.free)
        )

    async def _measure(self, alloc_id: str, name: str) -> Disk | None:
        if name != SHARED:
            return self._containers.disks.get(name)
        if self._host_stats is None:
            return None
        if (stats := (await self._host_stats()).alloc_dir_stats) is None:
            return None
        return Disk(await self._alloc_device(alloc_id) or 0, stats.used, stats.available)

    async def _check_volumes(self, subject: HookedAlloc, reported: set[str]) -> str:
        """Warn about oversized volumes that are not in `reported` yet. Return why the allocation must fail, or ""."""
        if self._volumes is None or not group_of(subject.alloc).volumes:
            return ""
        oversized = self._oversized(subject)
        reported.intersection_update(volume.name for volume in oversized)
        for volume in oversized:
            if volume.name not in reported:
                reported.add(volume.name)
                subject.say(_volume_message(volume))
            elif await self._fills_disk(volume, subject.alloc.id):
                # Files may have been deleted since it was last measured.
                await self._volumes.refresh()
                await self._containers.refresh()
                for current in self._oversized(subject):
                    if await self._fills_disk(current, subject.alloc.id):
                        return (
                            f"Stopped because the disk is at least {self._volume_stop_percent:g}% full. "
                            f"{_volume_message(current)}. Its data was kept"
                        )
        return ""

    def _oversized(self, subject: HookedAlloc) -> list[VolumeUsage]:
        return [
            volume
            for volume in self._usages()
            if volume.limit_bytes
            and volume.excess_bytes
            and volume.namespace == subject.alloc.namespace
            and writes_to(subject.alloc, volume.name)
        ]

    async def _fills_disk(self, volume: VolumeUsage, alloc_id: str) -> bool:
        disk, percent = volume.disk, self._volume_stop_percent
        if not percent or not disk.size or 100 * disk.used < percent * disk.size:
            return False
        rivals = [self._largest_volume_excess(disk.device)]
        names: dict[int | None, str] = {
            each.device: name for name, each in self._containers.disks.items()
        }
        names[await self._alloc_device(alloc_id)] = SHARED
        if disk.device in names:
            rivals.append(self._largest_excess(names[disk.device]))
            if self._clock.monotonic() - self._evicted_s < EVICT_EVERY_S:
                rivals.append(self._evicted_excess)
        return _causes_pressure(volume.excess_bytes, max(rivals), disk.used, disk.free)

    def _usages(self) -> list[VolumeUsage]:
        return self._volumes.usages() if self._volumes is not None else []

    def _largest_volume_excess(self, device: int | None) -> int:
        """A volume still counts for a while after it is gone, because deleting its files takes time."""
        now_s = self._clock.monotonic()
        self._recent_volumes = {
            name: (volume, seen_s)
            for name, (volume, seen_s) in self._recent_volumes.items()
            if now_s - seen_s < EVICT_EVERY_S
        } | {f"{volume.namespace}/{volume.name}": (volume, now_s) for volume in self._usages()}
        volumes = [
            usage for usage, _ in self._recent_volumes.values() if usage.disk.device == device
        ]
        return max((volume.excess_bytes for volume in volumes), default=0)

    async def _alloc_device(self, alloc_id: str) -> int | None:
        if self._volumes is None or not (self._recent_volumes or self._usages()):
            return None
        return await self._volumes.device_of(self._directories.root(alloc_id))


def _limit_mb(subject: HookedAlloc) -> int:
    disk = group_of(subject.alloc).ephemeral_disk
    return disk.size_mb if disk is not None else 0


def _causes_pressure(excess: int, largest_excess: int, disk_used: int, disk_free: int) -> bool:
    """Whether an offender is the worst on its disk, or takes both 1% of it and more than is left.

    A volume's data is never deleted, so without the second rule, one large volume would shield every other offender.
    """
    return excess >= largest_excess or excess > max(disk_free, (disk_used + disk_free) / 100)


def _volume_message(volume: VolumeUsage) -> str:
    return (
        f'Volume "{volume.name}" uses {-(-volume.used_bytes // _MIB)} MiB, but its size is '
        f"{volume.limit_bytes // _MIB} MiB: raise its capacity, or delete files from it"
    )
