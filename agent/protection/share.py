"""Divide a host's memory and process IDs between the platform and its tasks."""

from pathlib import Path
from typing import NamedTuple

import psutil

from nomadpy.agent.resources.memory import host_memory
from nomadpy.runtime.files.presence import exists

LOW_MB = 48
"""With less available memory than this, the kernel evicts the code of running programs, and the host stalls."""
SMALL_HOST_MB = 2048
_SERVER_MB, _CLIENT_MB, _MAX_MB = 448, 368, 1024
"""These include LOW_MB, and about 16 MiB of Docker's for each of eight services."""
_MIN_PROCESSES, _MAX_PROCESSES = 1024, 32768
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_DIRTY_RATIO = Path("/proc/sys/vm/dirty_ratio")
_KERNEL_OPTIONS = Path("/proc/cmdline")


class Share(NamedTuple):
    """platform_mb: the memory for the kernel, the agent, Docker and the ingress."""

    total_mb: int
    platform_mb: int

    @property
    def tasks_mb(self) -> int:
        """The memory for all tasks together."""
        return self.total_mb - self.platform_mb

    @property
    def ceiling_mb(self) -> int:
        """The kernel's limit for the tasks' slice, which also contains the supervisors, the proxy and the ingress."""
        return self.tasks_mb + self.platform_mb // 5


def default_share(total_mb: int, *, is_server: bool) -> Share:
    """A larger host runs more tasks, and the platform needs memory for each. Pure."""
    needed_mb = (_SERVER_MB if is_server else _CLIENT_MB) + max(0, total_mb - 1024) // 8
    return Share(total_mb, min(needed_mb, _MAX_MB, total_mb // 2))


def host_memory_mb() -> int:
    """Return the host's memory."""
    return int(psutil.virtual_memory().total) >> 20


def available_mb() -> int:
    """Return the memory that the host can still provide. Swap is read only when it can matter."""
    available = host_memory().available >> 20
    return available + (int(psutil.swap_memory().free) >> 20 if available < 4 * LOW_MB else 0)


def disable_huge_pages() -> bool:
    """Turn off transparent huge pages on a small host, and return whether that changed anything. Raises OSError.

    The kernel holds back about 120 MiB for them. A choice on its command line wins.
    """
    if host_memory_mb() > SMALL_HOST_MB or not exists(_HUGE_PAGES):
        return False
    is_chosen = b"transparent_hugepage=" in _KERNEL_OPTIONS.read_bytes()
    if is_chosen or b"[never]" in _HUGE_PAGES.read_bytes():
        return False
    _HUGE_PAGES.write_bytes(b"never")
    return True


def limit_dirty_pages() -> bool:
    """Lower the kernel's default limit on unwritten data on a small host, and return whether it changed. Raises OSError.

    Every fsync, including Raft's, can wait behind the data that a busy writer has queued.
    """
    if host_memory_mb() > SMALL_HOST_MB or _DIRTY_RATIO.read_bytes().strip() != b"20":
        return False
    _DIRTY_RATIO.write_bytes(b"5")
    return True


def default_process_limit() -> int:
    """Return a container's limit on processes and threads: 15% of the host's, as systemd gives a service."""
    try:
        most = min(
            int(Path("/proc/sys/kernel", n).read_bytes()) for n in ("pid_max", "threads-max")
        )
    except OSError:  # Docker runs in a virtual machine.
        return _MAX_PROCESSES
    return min(max(most * 15 // 100, _MIN_PROCESSES), _MAX_PROCESSES)
