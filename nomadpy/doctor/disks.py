"""Check free disk space and inodes. Running agents repeat this for alerts, so it avoids the other checks' imports."""

import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from nomadpy.config.model import Config
from nomadpy.doctor.findings import Finding

_GIB = 1 << 30
MIN_FREE_BYTES = _GIB // 4
LOW_FREE_BYTES = 2 * _GIB
_MAX_INODES_PERCENT = 90


class Disk(NamedTuple):
    """A file system, named after the first of the agent's directories on it."""

    directory: str
    used_bytes: int
    free_bytes: int
    finding: Finding


def measure_disks(config: Config, more: Iterable[str] = ()) -> list[Disk]:
    """Check each file system that holds Raft data, allocations, dynamic host volumes or one of the `more` directories."""
    client, directories = config.client, [config.data_dir]
    directories += [config.server.data_dir] if config.server.enabled else []
    directories += (
        [client.alloc_dir, client.host_volumes_dir or client.alloc_dir] if client.enabled else []
    )
    by_device: dict[int, Disk] = {}
    for directory in (*directories, *more):
        path = Path(directory).absolute()
        existing = next(parent for parent in (path, *path.parents) if os.path.exists(parent))
        usage = shutil.disk_usage(existing)
        limit = client.pressure.disk if client.enabled else 0
        finding = check_disk(directory, used=usage.used, free=usage.free, max_percent=limit)
        if not finding.is_problem:
            finding = _check_writable(directory) or finding
        by_device.setdefault(
            existing.stat().st_dev, Disk(directory, usage.used, usage.free, finding)
        )
    return list(by_device.values())


def check_disk(directory: str, *, used: int, free: int, max_percent: float) -> Finding:
    """used, free: bytes. max_percent: the usage at which a client stops accepting work, 0 for never."""
    percent = 100 * used / max(used + free, 1)
    message = f"{directory} has {free / _GIB:.1f} GiB free ({percent:.0f}% used)"
    fix = "Find what uses the space with `du -xh / | sort -h | tail`, or grow the file system. For the cluster's own data, run `docker image prune` or `nomadpy system gc`, which also deletes stopped jobs and their history."
    if free < MIN_FREE_BYTES or 0 < max_percent <= percent:
        return Finding("disk", "fail", message, fix)
    if free < LOW_FREE_BYTES or percent >= 90:
        return Finding("disk", "warn", message, fix)
    return Finding("disk", "ok", message)


def _check_writable(directory: str) -> Finding | None:
    """Return a warning if a file system with free space cannot take new files, or soon will not."""
    try:
        status = os.statvfs(directory)
    except OSError:  # The agent has not created it yet.
        return None
    if status.f_flag & os.ST_RDONLY:
        fix = "Check `dmesg` for disk errors, and then remount it read-write."
        return Finding("disk", "warn", f"{directory} is on a read-only file system", fix)
    # A file system without a fixed number of inodes reports zero.
    percent = 100 * (status.f_files - status.f_favail) / max(status.f_files, 1)
    if percent >= _MAX_INODES_PERCENT:
        message = f"The file system of {directory} has used {percent:.0f}% of its inodes"
        fix = "Find the directories with the most files with `du --inodes -x`, and delete what is not needed."
        return Finding("disk", "warn", message, fix)
    return None
