"""Measure an agent's resource usage."""

import contextlib
import os
from pathlib import Path

import psutil


def footprint(pid: int, data_dir: Path) -> dict[str, float]:
    """Return the metrics for the growth checker. Raises psutil.Error if the process has exited."""
    process = psutil.Process(pid)
    sizes = _sizes(data_dir)
    log = sum(size for path, size in sizes.items() if path.match("log/segment-*.log"))
    return {
        "pid": pid,
        "memory_mb": round(process.memory_info().rss / 1e6, 1),
        "descriptors": process.num_fds(),
        "threads": process.num_threads(),
        "disk_mb": round((sum(sizes.values()) - log) / 1e6, 1),
        "raft_log_mb": round(log / 1e6, 1),
    }


def _sizes(directory: Path) -> dict[Path, int]:
    sizes = {}
    for parent, directories, files in os.walk(directory):
        for name in (*directories, *files):
            path = Path(parent, name)
            # The agent may delete files during the scan.
            with contextlib.suppress(OSError):
                sizes[path] = path.lstat().st_size
    return sizes
