"""Find the task that saturates the host's disk, from the kernel's pressure and cgroup v2 statistics."""

import re
from collections.abc import Sequence
from pathlib import Path

_STALLED_PERCENT = 50
_MEASURED_S = 20


class DiskWatch:
    """Compares the tasks' I/O with the host's, but only while processes spend most of their time waiting for it."""

    def __init__(self, pressure: str = "/proc/pressure/io", root: str = "/sys/fs/cgroup") -> None:
        self._pressure, self._root = pressure, root
        self._since_s = 0.0
        self._baseline: dict[str, int] = {}

    def busiest(self, now_s: float, cgroups: Sequence[str]) -> tuple[str, float] | None:
        """Return the cgroup that caused most of a saturated disk's recent I/O, and its MiB per second. Blocking."""
        stalled = re.search(r"some .*avg60=(\d+)", _read(self._pressure))
        if not stalled or int(stalled[1]) < _STALLED_PERCENT:
            self._baseline = {}
            return None
        elapsed_s, before = now_s - self._since_s, self._baseline
        if before and elapsed_s < _MEASURED_S:
            return None
        self._since_s = now_s
        self._baseline = {path: _transferred_bytes(path) for path in (self._root, *cgroups)}
        recent = {path: total - before.get(path, total) for path, total in self._baseline.items()}
        # A backup or one of the host's own programs can be the cause.
        for path in cgroups:
            if 0 < recent[self._root] < 2 * recent[path]:
                return path, recent[path] / 2**20 / elapsed_s
        return None


def _transferred_bytes(cgroup: str) -> int:
    return sum(map(int, re.findall(r"\b[rw]bytes=(\d+)", _read(f"{cgroup}/io.stat"))))


def _read(path: str) -> str:
    try:
        return Path(path).read_text(encoding="ascii")
    except OSError:  # The kernel lacks these statistics, or the task has exited.
        return ""
