"""The cgroup that holds all of one host's processes, on cgroup v1 or v2."""

import shlex
from pathlib import Path
from typing import NamedTuple

from jepsen_style.undo import Undo, UndoList, undo
from nomadpy.demo.client import until

_ROOT = Path("/sys/fs/cgroup")
_CONTROLLERS = frozenset({"cpu", "cpuset", "io", "memory", "pids"})
_FREEZE_ATTEMPT_S = 5


class Mount(NamedTuple):
    """A file system that a host mounts before systemd starts."""

    type: str
    options: str
    source: str
    target: str


def hierarchies() -> list[Mount]:
    """Return this machine's cgroup mounts. Hosts use the same options, because those apply to the whole kernel."""
    mounts = {}
    for line in Path("/proc/self/mounts").read_text().splitlines():
        source, target, kind, options, *_ = line.split()
        if kind in ("cgroup", "cgroup2") and Path(target).is_relative_to(_ROOT):
            kept = [option for option in options.split(",") if "release_agent" not in option]
            mounts[target] = Mount(kind, ",".join(kept), source, target)
    return list(mounts.values())


class HostCgroup:
    """A directory of the same name in every hierarchy. The host sees it as the root."""

    def __init__(self, name: str, journal: UndoList) -> None:
        # Cleanup runs in reverse order, and the v1 freezer must go first: frozen processes ignore SIGKILL.
        mounts = sorted(hierarchies(), key=lambda mount: "freezer" in mount.options)
        self._directories = [Path(mount.target, name) for mount in mounts]
        self._memory_mb = 0
        for directory in self._directories:
            journal.note("cgroup", str(directory))

    def create(self) -> None:
        for directory in self._directories:
            directory.mkdir()
            # A v1 cpuset accepts no process until it has CPUs and memory nodes.
            if (directory / "cpuset.effective_cpus").exists():
                for file in ("cpuset.cpus", "cpuset.mems"):
                    (directory / file).write_text((directory.parent / file).read_text())
            # A v2 cgroup has only the controllers that its parent passes on. Container runtimes enable them too.
            if (available := directory.parent / "cgroup.controllers").exists():
                for controller in _CONTROLLERS.intersection(available.read_text().split()):
                    (directory.parent / "cgroup.subtree_control").write_text(f"+{controller}")
        self.limit_memory(self._memory_mb)

    def limit_memory(self, memory_mb: int) -> None:
        """Set a limit that also applies after a reboot."""
        self._memory_mb = memory_mb
        if memory_mb and (limit := self._find("memory.limit_in_bytes") or self._find("memory.max")):
            limit.write_text(f"{memory_mb}M")

    def entering(self) -> list[str]:
        """Return a command prefix that joins the cgroup."""
        # Once systemd has enabled v2 controllers, only a leaf accepts processes.
        leaves = (d / "init.scope" if (d / "init.scope").exists() else d for d in self._directories)
        joins = "".join(f"echo 0 >{shlex.quote(str(leaf))}/cgroup.procs; " for leaf in leaves)
        return ["sh", "-ec", f'{joins}exec "$@"', "-"]

    def freeze(self) -> None:
        """Suspend every process, and return once none runs."""
        if freezer := self._find("freezer.state"):
            until(lambda: _try_freeze_v1(freezer), seconds=60, what=f"{freezer.parent} to freeze")
        else:
            (directory,) = self._directories
            (directory / "cgroup.freeze").write_text("1")
            events = directory / "cgroup.events"
            until(
                lambda: "frozen 1" in events.read_text(), seconds=60, what=f"{directory} to freeze"
            )

    def thaw(self) -> None:
        if freezer := self._find("freezer.state"):
            freezer.write_text("THAWED")
        elif freezer := self._find("cgroup.freeze"):
            freezer.write_text("0")

    def remove(self) -> None:
        """Kill the remaining processes, and delete the cgroup with those below it."""
        undo([Undo("cgroup", str(directory)) for directory in self._directories])

    def _find(self, name: str) -> Path | None:
        return next((d / name for d in self._directories if (d / name).exists()), None)


def _try_freeze_v1(state: Path) -> bool:
    """cgroup v1 can stay in FREEZING until the request is repeated or, if a thread waits for a frozen one, until a thaw."""

    def is_frozen() -> bool:
        state.write_text("FROZEN")
        return "FROZEN" in state.read_text()

    try:
        until(is_frozen, seconds=_FREEZE_ATTEMPT_S, what="the freezer")
    except TimeoutError:
        state.write_text("THAWED")
        return False
    return True
