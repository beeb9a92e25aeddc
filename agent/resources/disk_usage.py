"""Measure how much disk space each dynamic host volume uses.

`du` scans the files, so a large or deep tree neither slows the agent down nor delays its exit. A volume is scanned every minute,
and sooner when its disk's usage changes, but for at most 2% of the time.
"""

import asyncio
import os
import shutil
from collections.abc import Callable
from typing import NamedTuple

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.runtime import logs, programs
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)

POLL_S = 5.0
SCAN_EVERY_S = 60.0
REFRESH_TIMEOUT_S = 30.0
_SCAN_TIMEOUT_S = 1800.0
_SCAN_SHARE = 0.02
_CONCURRENT_SCANS = 4
_MIB = 1 << 20


class Disk(NamedTuple):
    """A file system's usage in bytes. Like `df`, it excludes the space reserved for root."""

    device: int
    used: int
    free: int

    @property
    def size(self) -> int:
        """The usable bytes."""
        return self.used + self.free

    @property
    def percent(self) -> float:
        """How full it is."""
        return 100 * self.used / max(self.size, 1)


class VolumeUsage(NamedTuple):
    """A measured volume. limit_bytes: its declared size, or 0."""

    name: str
    used_bytes: int
    limit_bytes: int
    disk: Disk
    namespace: str = "default"

    @property
    def excess_bytes(self) -> int:
        """The bytes that no declared size accounts for."""
        return max(0, self.used_bytes - self.limit_bytes)


class _Scan(NamedTuple):
    used_bytes: int
    disk_used_bytes: int
    started_s: float
    took_s: float


def declared_size(record: VolumeRecord) -> int:
    """Return a volume's declared maximum size, or 0. `capacity_min` is not a limit."""
    if record.plugin_id and not record.capacity_max_bytes:
        return 0
    return max(record.capacity_max_bytes, record.capacity_bytes)


class VolumeMeter:
    """The usage of a node's volumes. `reported` holds it in whole MiB by volume ID, and `changed` is called after updates."""

    def __init__(
        self, volumes: Callable[[], list[VolumeRecord]], changed: Callable[[], None]
    ) -> None:
        self.reported: dict[str, int] = {}
        self._volumes = volumes
        self._changed = changed
        self._scans: dict[str, _Scan] = {}
        self._disks: dict[str, Disk] = {}
        self._failed_s: dict[str, float] = {}
        self._stale_before_s = float("-inf")
        self._slots = asyncio.Semaphore(_CONCURRENT_SCANS)
        self._wake = asyncio.Event()

    def usages(self) -> list[VolumeUsage]:
        """Return the latest measurements, with the current sizes."""
        return [
            VolumeUsage(
                record.name,
                scan.used_bytes,
                declared_size(record),
                self._disks[record.id],
                record.namespace,
            )
            for record in self._volumes()
            if (scan := self._scans.get(record.id))
        ]

    async def device_of(self, path: str) -> int | None:
        """Return the device that holds a path, or None if the path is inaccessible."""
        try:
            return (await asyncio.to_thread(os.stat, path)).st_dev
        except OSError:
            return None

    def wake(self) -> None:
        """Check for new volumes now."""
        self._wake.set()

    async def refresh(self) -> None:
        """Scan every volume again, and wait a limited time for the results."""
        since_s = self._stale_before_s = asyncio.get_running_loop().time()

        def is_pending(volume_id: str) -> bool:
            scan = self._scans.get(volume_id)
            return scan.started_s < since_s if scan else volume_id not in self._failed_s

        self.wake()
        for _ in range(int(REFRESH_TIMEOUT_S * 10)):
            if not any(is_pending(record.id) for record in self._volumes()):
                return
            await asyncio.sleep(0.1)

    async def run(self) -> None:
        """Measure forever. Each volume has its own task, so a slow one does not delay the rest."""
        tasks: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                volumes = {record.id: record for record in self._volumes()}
                for removed_id in sorted(tasks.keys() - volumes.keys()):
                    tasks.pop(removed_id).cancel()
                    for table in (self._scans, self._disks, self._failed_s, self.reported):
                        table.pop(removed_id, None)
                for key, record in volumes.items():
                    if key not in tasks or tasks[key].done():
                        tasks[key] = group.create_task(self._poll(record), name=f"measure {key}")
                await wait_at_most(self._wake, POLL_S if volumes else None)

    async def _poll(self, record: VolumeRecord) -> None:
        now = asyncio.get_running_loop().time
        if now() - self._failed_s.get(record.id, float("-inf")) < SCAN_EVERY_S:
            return
        try:
            disk = self._disks[record.id] = await asyncio.to_thread(disk_of, record.path)
            if not self._is_due(record, disk, now()):
                return
            async with self._slots, asyncio.timeout(_SCAN_TIMEOUT_S):
                started_s = now()
                used = await used_bytes(record.path)
        except OSError as error:
            if record.id not in self._failed_s:
                reason = without_errno(error) or "timed out"
                log.warning("failed to measure host volume", id=record.id, error=reason)
            self._failed_s[record.id] = now()
            self._scans.pop(record.id, None)
            return
        self._failed_s.pop(record.id, None)
        self._scans[record.id] = _Scan(used, disk.used, started_s, now() - started_s)
        self._report(record, used // _MIB)

    def _is_due(self, record: VolumeRecord, disk: Disk, now_s: float) -> bool:
        scan = self._scans.get(record.id)
        if scan is None or scan.started_s < self._stale_before_s:
            return True
        age_s = now_s - scan.started_s
        has_changed = abs(disk.used - scan.disk_used_bytes) > disk.size / 100
        return (has_changed or age_s > SCAN_EVERY_S) and age_s > scan.took_s / _SCAN_SHARE

    def _report(self, record: VolumeRecord, used_mb: int) -> None:
        """Each report is a Raft write, so changes below 5% are skipped unless they cross the volume's size."""
        before_mb, limit_mb = self.reported.get(record.id, 0), declared_size(record) / _MIB
        has_crossed = (used_mb > limit_mb) != (before_mb > limit_mb)
        if has_crossed or abs(used_mb - before_mb) > before_mb / 20:
            self.reported[record.id] = used_mb
            self._changed()


def disk_of(path: str) -> Disk:
    """Measure the file system that holds a path. Blocks, and raises OSError."""
    device, parent = os.stat(path).st_dev, os.path.dirname(path)
    # A directory with a project quota reports the quota instead of its file system.
    usage = shutil.disk_usage(parent if os.stat(parent).st_dev == device else path)
    return Disk(device, usage.used, usage.free)


async def used_bytes(path: str) -> int:
    """Count hard links once, and skip symlink targets and other mounts. Raises OSError."""
    command = ["du", "-skx", os.path.join(path, "")]
    done = await programs.run_async(command, None, stderr=asyncio.subprocess.DEVNULL)
    # `du` exits with 1 if a file disappears during the scan, but still prints the total.
    total_kb = done.stdout.partition("\t")[0]
    if not total_kb.isdigit():
        raise OSError(f"du exited with code {done.returncode} in {path}")
    return int(total_kb) * 1024
