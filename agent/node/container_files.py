"""Measure the files that containers write outside their allocation directories, and the disks that hold them.

An engine walks a container's files to measure them, so that happens only while their disk is getting full.
"""

import asyncio
import contextlib
from collections.abc import Mapping

from nomadpy.agent.drivers.base import ContainerStore, Driver, DriverError, StoresContainerFiles
from nomadpy.agent.resources.disk_usage import (
    POLL_S,
    REFRESH_TIMEOUT_S,
    SCAN_EVERY_S,
    Disk,
    disk_of,
)
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

SHARED = ""
"""The name of the allocation directory's disk. Any other disk is named after the engine's directory."""
MEASURE_PERCENT = 75.0
_SCAN_SHARE = 0.05


class ContainerFiles:
    """The latest measurements. `disks` has each disk that an engine uses, by name."""

    def __init__(
        self,
        drivers: Mapping[str, Driver],
        clock: Clock,
        alloc_dir: str,
        full_percent: float = MEASURE_PERCENT,
    ) -> None:
        self.disks: dict[str, Disk] = {}
        self._drivers = [
            driver for driver in drivers.values() if isinstance(driver, StoresContainerFiles)
        ]
        self._clock = clock
        self._alloc_dir = alloc_dir
        self._measure_percent = min(MEASURE_PERCENT, full_percent)
        self._names: dict[str, str] = {}
        self._sizes: dict[str, dict[str, dict[str, int]]] = {}
        self._scanning = asyncio.Lock()
        self._read_s = self._next_scan_s = float("-inf")

    def used_bytes(self, alloc_id: str, disk: str = SHARED) -> int:
        """Return what an allocation's containers store on a disk."""
        return sum(self._sizes.get(disk, {}).get(alloc_id, {}).values())

    def separate_disks(self) -> dict[str, Disk]:
        """Return the disks other than the allocation directory's."""
        return {name: disk for name, disk in self.disks.items() if name != SHARED}

    async def separate_percent(self) -> float:
        """Return how full the fullest separate disk is now."""
        await self._read_disks()
        return max((disk.percent for disk in self.separate_disks().values()), default=0.0)

    async def poll(self) -> None:
        """Take the measurements that are due. Every allocation calls this, and one does the work."""
        now_s = self._clock.monotonic()
        if now_s - self._read_s >= POLL_S:
            await self._read_disks()
        if now_s >= self._next_scan_s and not self._scanning.locked():
            await self._scan()

    async def refresh(self) -> None:
        """Measure again now."""
        await self._read_disks()
        await self._scan()

    def _engines(self) -> list[ContainerStore]:
        return [store for driver in self._drivers for store in driver.container_stores()]

    async def _read_disks(self) -> None:
        self._read_s = self._clock.monotonic()
        if roots := [root for engine in self._engines() if (root := engine.storage_root())]:
            self._names, self.disks = await asyncio.to_thread(_find_disks, self._alloc_dir, roots)

    async def _scan(self) -> None:
        async with self._scanning:
            started_s = self._clock.monotonic()
            sizes: dict[str, dict[str, dict[str, int]]] = {}
            for engine in self._engines():
                name = self._names.get(engine.storage_root())
                if name is None or self.disks[name].percent < self._measure_percent:
                    continue
                for task_id in engine.task_ids():
                    alloc_id = task_id.partition("/")[0]
                    size = self._sizes.get(name, {}).get(alloc_id, {}).get(task_id, 0)
                    try:
                        async with asyncio.timeout(REFRESH_TIMEOUT_S):
                            size = await engine.stored_bytes(task_id)
                    except (DriverError, OSError) as error:
                        reason = str(error) or "timed out"
                        log.warning("failed to measure container", task=task_id, error=reason)
                    sizes.setdefault(name, {}).setdefault(alloc_id, {})[task_id] = size
            self._sizes, took_s = sizes, self._clock.monotonic() - started_s
            wait_s = max(SCAN_EVERY_S, took_s / _SCAN_SHARE) if sizes else POLL_S
            self._next_scan_s = started_s + wait_s


def _find_disks(alloc_dir: str, roots: list[str]) -> tuple[dict[str, str], dict[str, Disk]]:
    """Return the name of each root's disk, and the disks by name."""
    names, disks = {}, {}
    by_device: dict[int, str] = {}
    for path in (alloc_dir, *roots):
        # An engine in another mount namespace can report a directory that does not exist here.
        with contextlib.suppress(OSError):
            disk = disk_of(path)
            names[path] = by_device.setdefault(disk.device, SHARED if path == alloc_dir else path)
            disks[names[path]] = disk
    return names, disks
