"""Check free disk space. Running agents repeat this for alerts, so it avoids the other checks' imports."""

from __future__ import annotations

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
        by_device.setdefault(
            existing.stat().st_dev, Disk(directory, usage.used, usage.free, finding)
        )
    return list(by_device.values())


def check_disk(directory: str, *, used: int, free: int, max_percent: float) -> Finding:
    """used, free: bytes. max_percent: the usage at which a client stops accepting work, 0 for never."""
    percent = 100 * used / max(used + free, 1)
    message = f"{directory} has {free / _GIB:.1f} GiB free ({percent:.0f}% used)"
    fix = "Grow the file system, or free up space with `docker image prune` or `nomadpy system gc`, which also deletes stopped jobs and their history."
    if free < MIN_FREE_BYTES or 0 < max_percent <= percent:
        return Finding("disk", "fail", message, fix)
    if free < LOW_FREE_BYTES or percent >= 90:
        return Finding("disk", "warn", message, fix)
    return Finding("disk", "ok", message)
