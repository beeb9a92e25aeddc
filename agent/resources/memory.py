"""Measure how much memory the host can still provide."""

from pathlib import Path

import psutil

from nomadpy.models.nodes.stats import HostMemoryStats

_ZFS_STATS = Path("/proc/spl/kstat/zfs/arcstats")


def host_memory() -> HostMemoryStats:
    """Return the host's memory in bytes. Caches count as available. Blocking."""
    memory = psutil.virtual_memory()
    cache = _zfs_cache_bytes()
    return HostMemoryStats(
        total=memory.total,
        available=min(memory.total, memory.available + cache),
        used=max(0, memory.used - cache),
        free=memory.free,
    )


def _zfs_cache_bytes() -> int:
    """Return what ZFS's cache gives up on demand, which the kernel does not count as available."""
    try:
        rows = (line.split() for line in _ZFS_STATS.read_text(encoding="ascii").splitlines())
        stats = {row[0]: row[-1] for row in rows if row}
        return max(0, int(stats["size"]) - int(stats["c_min"]))
    except OSError, KeyError, ValueError:
        return 0
