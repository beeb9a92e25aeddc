"""Create a cgroup for each node, with cgroup v1 or v2. Requires root.

v1 has a hierarchy per controller, and v2 has a single one.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from pathlib import Path

from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.files.presence import exists

CONTROLLERS = ("cpu", "memory", "pids")
PERIOD_US = 100_000

_MEBIBYTE = 1 << 20


class Group(ABC):
    """One node's resource limits. It starts unlimited, and None removes a limit."""

    folders: list[Path]
    """The cgroup's directories, one per hierarchy."""

    def make(self) -> None:
        """Create the directories. Raises OSError."""
        for directory in self.folders:
            directory.mkdir(parents=True, exist_ok=True)

    def members(self) -> list[int]:
        """Return the PIDs in the cgroup."""
        return [int(pid) for pid in _read(self.folders[0] / "cgroup.procs").split()]

    def remove(self) -> None:
        """Remove the directories, which must have no processes. Raises OSError."""
        for directory in self.folders:
            if directory.is_dir():
                directory.rmdir()

    def inside(self) -> list[str]:
        """Return the prefix that runs a command in this cgroup."""
        files = " ".join(f"'{directory / 'cgroup.procs'}'" for directory in self.folders)
        join = f'for file in {files}; do echo $$ >"$file" || exit 1; done; exec "$@"'
        return ["sh", "-c", join, "sh"]

    @abstractmethod
    def limit_cpu(self, share: float | None) -> None:
        """Limit CPU usage, where 1 is one full core."""

    @abstractmethod
    def choke_memory(self) -> None:
        """Cap memory at the current unreclaimable usage, so that the next allocation triggers an OOM kill."""

    @abstractmethod
    def hold_memory(self) -> None:
        """Cap memory at the current unreclaimable usage, so that allocations block without an OOM kill."""

    @abstractmethod
    def free_memory(self) -> None:
        """Remove both memory limits."""

    @abstractmethod
    def killed_for_memory(self) -> int:
        """Return the number of OOM kills."""

    @abstractmethod
    def limit_tasks(self, *, more: int | None) -> None:
        """Limit the number of additional processes and threads."""

    def heal(self) -> None:
        """Remove all limits."""
        self.limit_cpu(None)
        self.free_memory()
        self.limit_tasks(more=None)


class OldGroup(Group):
    """A v1 cgroup, with one directory per controller."""

    def __init__(self, trees: Mapping[str, Path], name: str) -> None:
        """trees: each controller's mount point. Controllers may share one."""
        self._paths = {controller: trees[controller] / name for controller in CONTROLLERS}
        self.folders = list(dict.fromkeys(self._paths.values()))

    def limit_cpu(self, share: float | None) -> None:
        quota = -1 if share is None else int(share * PERIOD_US)
        _write(self._paths["cpu"] / "cpu.cfs_period_us", PERIOD_US)
        _write(self._paths["cpu"] / "cpu.cfs_quota_us", quota)

    def choke_memory(self) -> None:
        memory = self._paths["memory"]
        _write(memory / "memory.swappiness", 0)
        needed = _stat(memory / "memory.stat", "total_rss")
        # The kernel rejects a limit that it cannot reclaim down to, so retry with a higher one.
        for spare in (0, 1, 2, 4, 8, 16, 32):
            try:
                _write(memory / "memory.limit_in_bytes", needed + spare * _MEBIBYTE)
            except OSError:
                continue
            return
        raise RuntimeError(f"{memory}: the kernel rejected a limit near {needed} bytes")

    def hold_memory(self) -> None:
        _write(self._paths["memory"] / "memory.oom_control", 1)
        self.choke_memory()

    def free_memory(self) -> None:
        memory = self._paths["memory"]
        _write(memory / "memory.limit_in_bytes", -1)
        _write(memory / "memory.oom_control", 0)

    def killed_for_memory(self) -> int:
        return _stat(self._paths["memory"] / "memory.oom_control", "oom_kill")

    def limit_tasks(self, *, more: int | None) -> None:
        _limit_tasks(self._paths["pids"], more)


class NewGroup(Group):
    """A v2 cgroup."""

    def __init__(self, tree: Path, name: str) -> None:
        """tree: the mount point. Ancestor cgroups must delegate the controllers; see `hand_down`."""
        self._directory = tree / name
        self.folders = [self._directory]

    def limit_cpu(self, share: float | None) -> None:
        quota = "max" if share is None else int(share * PERIOD_US)
        _write(self._directory / "cpu.max", f"{quota} {PERIOD_US}")

    def choke_memory(self) -> None:
        self._forbid_swap()
        _write(self._directory / "memory.max", self._needed())

    def hold_memory(self) -> None:
        # Above this limit, the kernel throttles allocations increasingly.
        self._forbid_swap()
        _write(self._directory / "memory.high", self._needed())

    def free_memory(self) -> None:
        _write(self._directory / "memory.max", "max")
        _write(self._directory / "memory.high", "max")

    def killed_for_memory(self) -> int:
        return _stat(self._directory / "memory.events", "oom_kill")

    def limit_tasks(self, *, more: int | None) -> None:
        _limit_tasks(self._directory, more)

    def _needed(self) -> int:
        return _stat(self._directory / "memory.stat", "anon")

    def _forbid_swap(self) -> None:
        swap = self._directory / "memory.swap.max"
        if exists(swap):
            _write(swap, 0)


class Trees:
    """The v1 and v2 hierarchies mounted on this machine."""

    def __init__(self, mounts: str) -> None:
        """mounts: the contents of /proc/self/mounts."""
        self.old: dict[str, Path] = {}
        self.new: Path | None = None
        for line in mounts.splitlines():
            _, where, kind, options, *_ = line.split(" ")
            if kind == "cgroup2":
                self.new = Path(where)
            elif kind == "cgroup":
                self.old.update({o: Path(where) for o in options.split(",") if o in CONTROLLERS})

    @property
    def is_old(self) -> bool:
        """Whether the controllers use cgroup v1."""
        return set(self.old) == set(CONTROLLERS)

    def missing(self) -> str:
        """Return why cgroups are unavailable, or "". The check is read-only."""
        if self.is_old:
            return ""
        if self.new is None:
            return "needs cgroups with " + ", ".join(CONTROLLERS)
        available = _read(self.new / "cgroup.controllers").split()
        missing = [c for c in CONTROLLERS if c not in available]
        return f"needs the cgroup controllers {', '.join(missing)}" if missing else ""

    def tops(self, tag: str) -> list[Path]:
        """Return the parent directories of a tag's cgroups."""
        if self.is_old:
            return list(dict.fromkeys(self.old[c] / tag for c in CONTROLLERS))
        assert self.new is not None
        return [self.new / tag]

    def group(self, tag: str, name: str) -> Group:
        """Return a cgroup without creating it."""
        if self.is_old:
            return OldGroup(self.old, f"{tag}/{name}")
        assert self.new is not None
        return NewGroup(self.new, f"{tag}/{name}")

    def prepare(self, tag: str) -> None:
        """Create a tag's parent cgroups and delegate the controllers. Raises OSError."""
        for top in self.tops(tag):
            top.mkdir(exist_ok=True)
        if not self.is_old:
            assert self.new is not None
            hand_down((self.new, self.new / tag))


def machine_trees() -> Trees:
    """Return this machine's hierarchies."""
    return Trees(_read(Path("/proc/self/mounts")))


def hand_down(folders: Iterable[Path]) -> None:
    """Delegate the controllers to child cgroups. Raises OSError, with EBUSY if a v2 cgroup has its own processes."""
    for directory in folders:
        _write(directory / "cgroup.subtree_control", " ".join(f"+{c}" for c in CONTROLLERS))


def _limit_tasks(directory: Path, more: int | None) -> None:
    now = int(_read(directory / "pids.current"))
    _write(directory / "pids.max", "max" if more is None else now + more)


def _stat(file: Path, key: str) -> int:
    for line in _read(file).splitlines():
        name, _, value = line.partition(" ")
        if name == key:
            return int(value)
    raise RuntimeError(f"{file} does not contain {key}")


def _read(file: Path) -> str:
    return file.read_text(encoding="ascii", errors="replace")


def _write(file: Path, value: object) -> None:
    # Never create the file. If it is missing, this kernel does not support it.
    with open_fd(file, os.O_WRONLY | os.O_TRUNC) as descriptor:
        os.write(descriptor, f"{value}\n".encode())
