"""Read cumulative CPU time and current memory from a task's cgroups, and from the host.

This bypasses the drivers, whose `stats` cost a request to a supervisor or the Docker daemon. File
formats are those of the kernel's admin-guide/cgroup-v2 and cgroup-v1/memory documents.
"""

import contextlib
import os
from collections.abc import Sequence
from typing import NamedTuple

import psutil

from nomadpy.agent.resources.memory import host_memory

_MAX_FILE_BYTES = 16384
# The page cache is excluded because it grows to fill any limit. tmpfs and shared memory are
# included: the kernel counts them as cache, but cannot drop them.
_V2_MEMORY = (b"anon", b"shmem")
_V1_MEMORY = (b"total_rss", b"total_shmem", b"total_swap")


class Reading(NamedTuple):
    """CPU time since the cgroup was created or the host booted, and the memory in use."""

    cpu_ns: int
    memory_bytes: int


class CgroupCounters:
    """The counters of one start of a task, on cgroup v1, v2 or a hybrid of both."""

    __slots__ = ("_cpu_file", "_last", "_memory_dir")

    def __init__(self, cpu_file: str, memory_dir: str) -> None:
        self._cpu_file = cpu_file
        self._memory_dir = memory_dir
        self._last: Reading | None = None

    @classmethod
    def find(cls, directories: Sequence[str]) -> CgroupCounters | None:
        """Return the counters in these cgroups, or None unless they account for CPU and memory."""

        def having(name: str) -> list[str]:
            return [path for path in directories if os.path.exists(f"{path}/{name}")]

        # v1 comes first because some runtimes leave the v2 cgroup of a hybrid host empty. The v1
        # cpu controller also has a cpu.stat, but without usage.
        cpu_files = [f"{path}/cpuacct.usage" for path in having("cpuacct.usage")]
        cpu_files += [f"{path}/cpu.stat" for path in having("cgroup.controllers")]
        memory_dirs = having("memory.stat")
        return cls(cpu_files[0], memory_dirs[0]) if cpu_files and memory_dirs else None

    def cpu_ns(self) -> int | None:
        """Return the CPU time, or None if the cgroup is gone."""
        try:
            words = _read(self._cpu_file).split()
            if len(words) == 1:
                return int(words[0])
            return int(words[words.index(b"usage_usec") + 1]) * 1000
        except OSError, ValueError:
            return None

    def read(self) -> Reading | None:
        """Return both counters, or None if the cgroup is gone. Blocking."""
        cpu_ns = self.cpu_ns()
        if cpu_ns is None:
            return None
        # memory.stat is the expensive file, and a task that has not run cannot have allocated.
        if self._last is None or cpu_ns != self._last.cpu_ns:
            try:
                self._last = Reading(cpu_ns, memory_bytes(self._memory_dir))
            except OSError, ValueError:
                return None
        return self._last


def memory_bytes(directory: str) -> int:
    """Return a cgroup's anonymous, shared and swapped memory. Raises OSError and ValueError."""
    stat = _memory_stat(directory)
    if b"anon" not in stat:
        return sum(int(stat.get(name, 0)) for name in _V1_MEMORY)
    try:
        swap = int(_read(f"{directory}/memory.swap.current"))
    except FileNotFoundError:
        # Swap accounting is off.
        swap = 0
    return swap + sum(int(stat.get(name, 0)) for name in _V2_MEMORY)


def unreclaimable_bytes(directory: str) -> int:
    """Return the memory that the kernel cannot take from a cgroup to meet a limit. Raises OSError and ValueError."""
    stat = _memory_stat(directory)
    if b"anon" not in stat:
        # cgroup v1 does not itemize kernel memory, but rejects a limit that it cannot meet.
        return memory_bytes(directory)
    caches = (b"active_file", b"inactive_file", b"slab_reclaimable")
    return int(_read(f"{directory}/memory.current")) - sum(
        int(stat.get(name, 0)) for name in caches
    )


def page_cache_bytes(directories: Sequence[str]) -> int:
    """Return the page cache that is charged to a task, or 0 if none of its cgroups reports it."""
    for directory in directories:
        with contextlib.suppress(OSError, ValueError):
            stat = _memory_stat(directory)
            return int(stat.get(b"file", stat.get(b"total_cache", b"0")))
    return 0


def throttling(directories: Sequence[str]) -> tuple[int, int] | None:
    """Return a task's throttled periods and nanoseconds, or None if none of its cgroups reports them."""
    for directory in directories:
        with contextlib.suppress(OSError, ValueError, KeyError):
            stat = _keyed(f"{directory}/cpu.stat")
            time_ns = stat.get(b"throttled_time") or int(stat[b"throttled_usec"]) * 1000
            return int(stat[b"nr_throttled"]), int(time_ns)
    return None


def kernel_memory_bytes(directories: Sequence[str]) -> tuple[int, int] | None:
    """Return a task's current and peak kernel memory, or None on cgroup v2, which has no peak."""
    for directory in directories:
        with contextlib.suppress(OSError, ValueError):
            usage = int(_read(f"{directory}/memory.kmem.usage_in_bytes"))
            return usage, int(_read(f"{directory}/memory.kmem.max_usage_in_bytes"))
    return None


def read_host() -> Reading:
    """Return the host's busy CPU time, and its memory other than what is available. Blocking."""
    cpu = psutil.cpu_times()
    memory = host_memory()
    # Guest time is part of user time. I/O wait is idle time, and the hypervisor used steal time.
    busy_s = sum(getattr(cpu, name, 0.0) for name in ("user", "nice", "system", "irq", "softirq"))
    return Reading(round(busy_s * 1e9), memory.total - memory.available)


def _memory_stat(directory: str) -> dict[bytes, bytes]:
    return _keyed(f"{directory}/memory.stat")


def _keyed(path: str) -> dict[bytes, bytes]:
    words = _read(path).split()
    return dict(zip(words[::2], words[1::2], strict=True))


def _read(path: str) -> bytes:
    # Several times cheaper than `open`, which matters at one call per task per sample.
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, _MAX_FILE_BYTES)
    finally:
        os.close(descriptor)
