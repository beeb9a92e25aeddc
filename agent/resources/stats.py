"""Measure host and task resource usage. Percentages cover the time since the previous call.

Calls block for a few milliseconds while psutil reads /proc, so use `asyncio.to_thread` from the event loop.
"""

import os
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import psutil

from nomadpy.agent.resources.memory import host_memory
from nomadpy.models.nodes.stats import (
    CpuStats,
    HostCPUStats,
    HostDiskStats,
    HostStats,
    MemoryStats,
    ResourceUsage,
    TaskResourceUsage,
)
from nomadpy.runtime.clock import Clock

MEASURED_CPU = ["System Mode", "User Mode", "Percent"]
MEASURED_MEMORY = ["RSS", "Swap"]
_VIRTUAL_FILE_SYSTEMS = frozenset(
    "autofs binfmt_misc bpf cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fuse.lxcfs fusectl hugetlbfs "
    "mqueue nsfs overlay proc pstore ramfs rpc_pipefs securityfs selinuxfs squashfs sysfs tmpfs tracefs".split()
)


class HostSampler:
    """Samples host resource usage. `sample()` returns the response for `/v1/client/stats`.

    alloc_dir: its disk is reported separately. core_mhz: the frequency of one core, for CPU ticks.
    """

    def __init__(self, clock: Clock, *, alloc_dir: str, core_mhz: float) -> None:
        self._clock = clock
        self._alloc_dir = alloc_dir
        self._core_mhz = core_mhz
        self._before = psutil.cpu_times(percpu=True)

    def sample(self) -> HostStats:
        """Take a sample, omitting anything that cannot be read."""
        now_ns = self._clock.now_ns()
        cpus = self._cpus()
        return HostStats(
            memory=host_memory(),
            cpu=cpus,
            disk_stats=_disks(os.path.realpath(self._alloc_dir)),
            alloc_dir_stats=_disk("", "", self._alloc_dir),
            device_stats=None,
            uptime=max(0, int(now_ns / 1e9 - psutil.boot_time())),
            cpu_ticks_consumed=sum(cpu.total_ticks for cpu in cpus),
            timestamp=now_ns,
        )

    def _cpus(self) -> list[HostCPUStats]:
        after = psutil.cpu_times(percpu=True)
        stats = []
        for number, (old, new) in enumerate(zip(self._before, after, strict=False)):
            # User time already includes guest time. A counter that decreased (CPU hotplug) counts as zero.
            deltas = {
                name: max(0.0, getattr(new, name) - getattr(old, name))
                for name in new._fields
                if not name.startswith("guest")
            }
            total = sum(deltas.values())
            share = {name: 100 * d / total if total else 0.0 for name, d in deltas.items()}
            idle = share.get("idle", 0.0)
            busy = max(0.0, 100 - idle) if total else 0.0
            stats.append(
                HostCPUStats(
                    cpu=f"cpu{number}",
                    user=share.get("user", 0.0),
                    system=share.get("system", 0.0),
                    idle=idle,
                    total_percent=busy,
                    total_ticks=busy / 100 * self._core_mhz,
                )
            )
        self._before = after
        return stats


class _Times(NamedTuple):
    """CPU seconds used by a process and by the children it has reaped."""

    user: float = 0.0
    system: float = 0.0
    children_user: float = 0.0
    children_system: float = 0.0


class ProcessSampler:
    """Samples the resource usage of one task's processes, which may start and exit between calls."""

    def __init__(self, clock: Clock, *, core_mhz: float) -> None:
        self._clock = clock
        self._core_mhz = core_mhz
        self._seen: dict[tuple[int, float], _Times] = {}
        self._at = clock.monotonic()

    def sample(self, pids: Iterable[int]) -> TaskResourceUsage:
        """Sample `pids`, skipping those that have exited. 100 percent is one core."""
        now = self._clock.monotonic()
        elapsed = now - self._at
        seen: dict[tuple[int, float], _Times] = {}
        by_pid: dict[str, ResourceUsage] = {}
        ended_user = ended_system = 0.0
        for pid in pids:
            try:
                process = psutil.Process(pid)
                with process.oneshot():
                    times, memory = _Times(*process.cpu_times()[:4]), process.memory_info()
                    identity = (pid, process.create_time())
            except psutil.Error:
                continue
            seen[identity] = times
            used = self._since_last(identity, times, elapsed)
            by_pid[str(pid)] = self._usage(used.user, used.system, elapsed, memory.rss, _swap(pid))
            ended_user += used.children_user
            ended_system += used.children_system
        # A parent inherits all of an exited child's CPU time, including what earlier samples counted.
        for exited in (times for identity, times in self._seen.items() if identity not in seen):
            ended_user -= exited.user + exited.children_user
            ended_system -= exited.system + exited.children_system
        self._seen, self._at = seen, now
        combined = total([*by_pid.values(), self._usage(ended_user, ended_system, elapsed)])
        return TaskResourceUsage(
            resource_usage=combined, timestamp=self._clock.now_ns(), pids=by_pid
        )

    def _since_last(self, identity: tuple[int, float], times: _Times, elapsed: float) -> _Times:
        age_s = self._clock.now_ns() / 1e9 - identity[1]
        if not self._seen and age_s > elapsed:
            # It ran under an earlier agent, so only its average is known.
            return _Times(*(spent * elapsed / age_s for spent in times))
        before = self._seen.get(identity, _Times())
        return _Times(*(new - old for new, old in zip(times, before, strict=True)))

    def _usage(
        self, user_s: float, system_s: float, elapsed: float, rss: int = 0, swap: int = 0
    ) -> ResourceUsage:
        user, system = (
            max(0.0, 100 * spent / elapsed) if elapsed > 0 else 0.0 for spent in (user_s, system_s)
        )
        return ResourceUsage(
            memory_stats=MemoryStats(rss=rss, swap=swap, measured=MEASURED_MEMORY),
            cpu_stats=CpuStats(
                user_mode=user,
                system_mode=system,
                percent=user + system,
                total_ticks=(user + system) / 100 * self._core_mhz,
                measured=MEASURED_CPU,
            ),
        )


def total(usages: Iterable[ResourceUsage]) -> ResourceUsage:
    """Sum usages. A field counts as measured if any of them measured it."""
    items = list(usages)
    memory = [u.memory_stats for u in items if u.memory_stats]
    cpu = [u.cpu_stats for u in items if u.cpu_stats]
    return ResourceUsage(
        memory_stats=MemoryStats(
            rss=sum(m.rss for m in memory),
            cache=sum(m.cache for m in memory),
            swap=sum(m.swap for m in memory),
            usage=sum(m.usage for m in memory),
            max_usage=sum(m.max_usage for m in memory),
            kernel_usage=sum(m.kernel_usage for m in memory),
            kernel_max_usage=sum(m.kernel_max_usage for m in memory),
            mapped_file=sum(m.mapped_file for m in memory),
            measured=_measured([m.measured for m in memory], MEASURED_MEMORY),
        ),
        cpu_stats=CpuStats(
            system_mode=sum(c.system_mode for c in cpu),
            user_mode=sum(c.user_mode for c in cpu),
            total_ticks=sum(c.total_ticks for c in cpu),
            throttled_periods=sum(c.throttled_periods for c in cpu),
            throttled_time=sum(c.throttled_time for c in cpu),
            percent=sum(c.percent for c in cpu),
            measured=_measured([c.measured for c in cpu], MEASURED_CPU),
        ),
    )


def _measured(lists: Sequence[list[str] | None], default: list[str]) -> list[str]:
    return list(dict.fromkeys(name for names in lists for name in names or ())) or default


def _disks(alloc_dir: str) -> list[HostDiskStats]:
    """Omit the mounts of allocations, whose paths name the tasks of every namespace."""
    disks = []
    for part in psutil.disk_partitions(all=False):
        if part.fstype not in _VIRTUAL_FILE_SYSTEMS and not part.mountpoint.startswith(
            f"{alloc_dir}/"
        ):
            disk = _disk(part.device, part.mountpoint, part.mountpoint)
            if disk is not None:
                disks.append(disk)
    return disks


def _disk(device: str, mountpoint: str, path: str) -> HostDiskStats | None:
    try:
        usage = psutil.disk_usage(path)
        inodes = _inodes_used_percent(path)
    except OSError:
        return None
    return HostDiskStats(
        device=device,
        mountpoint=mountpoint,
        size=usage.total,
        used=usage.used,
        available=usage.free,
        used_percent=100 * usage.used / (usage.used + usage.free or 1),
        inodes_used_percent=inodes,
    )


def _inodes_used_percent(path: str) -> float:
    facts = os.statvfs(path)
    return 100 * (facts.f_files - facts.f_ffree) / facts.f_files if facts.f_files else 0.0


def _swap(pid: int) -> int:
    """Bytes of `pid` that are swapped out; /proc/PID/status is far cheaper than the full memory map."""
    try:
        with open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
            for line in file:
                if line.startswith("VmSwap:"):
                    return int(line.split()[1]) * 1024
    except OSError:
        return 0
    return 0
