"""Cleans up after a local cluster: its processes, its directory, and the host resources of its allocations."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Collection
from pathlib import Path

from nomadpy.agent.alloc_dir.mount_table import MountTable
from nomadpy.agent.drivers.isolation.cgroups import DEFAULT_PARENT
from nomadpy.agent.drivers.supervisor.process import remove_cgroups
from nomadpy.agent.network.alloc_networks import AllocNetworks
from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.plugins import Plugins
from nomadpy.agent.network.settings import PACKAGED, NetworkSettings
from nomadpy.demo.client import until
from nomadpy.runtime.clock import SystemClock

END_S = 10.0
_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def is_alive(pid: int) -> bool:
    """Return whether a process is running. Zombies do not count."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return False
    return stat.rpartition(")")[2].split()[0] != "Z"


def processes_of(folder: Path) -> list[int]:
    """Return other processes whose command line, environment, working directory, or root refers to `folder`."""
    processes = []
    # Do not match a sibling with the same prefix, such as `cluster-10` for `cluster-1`.
    path_pattern = re.compile(re.escape(os.fsencode(folder)) + rb"(?![\w.-])")
    location = MountTable().locate(str(folder.resolve()))
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            identity = (entry / "cmdline").read_bytes() + b"\0" + (entry / "environ").read_bytes()
            identity += b"\0" + os.fsencode((entry / "cwd").readlink())
            # A container's root may be under the directory, in which case its processes see different paths.
            roots = MountTable(entry.name, only="/").mounts
            has_root_inside = any(location.contains(root.source) for root in roots)
        except OSError:
            continue
        if (has_root_inside or path_pattern.search(identity)) and is_alive(int(entry.name)):
            processes.append(int(entry.name))
    return sorted(processes)


def end_processes_of(folder: Path) -> None:
    """Kill a directory's processes, including any spawned during cleanup. Raises TimeoutError if any survive."""

    def all_exited() -> bool:
        pids = processes_of(folder)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not pids

    until(all_exited, seconds=END_S, what=f"the processes in {folder} to exit")


def remove_folder(folder: Path) -> None:
    """Remove a directory tree, first unmounting anything under it, such as task secrets.

    Killed agents cannot clean up, so this also removes their allocations' networks and empty cgroups.
    """
    allocs = allocations_below(folder)
    for line in reversed(Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()):
        point = line.split(" ")[1]
        if point.startswith(f"{folder}/"):
            subprocess.run(["umount", "-l", point], check=True)
    _remove_networks(allocs)
    shutil.rmtree(folder)
    # Exiting processes keep a cgroup busy for a few milliseconds.
    remove_cgroups([str(group) for group in control_groups(allocs)])


def allocations_below(folder: Path) -> set[str]:
    """Return the IDs of the allocations that have a directory under `folder`."""
    alloc_ids: set[str] = set()
    for path, directories, _ in os.walk(folder):
        if Path(path).name == "alloc":
            alloc_ids.update(name for name in directories if _ID.fullmatch(name))
        # Skip files written by tasks.
        directories[:] = [name for name in directories if not _ID.fullmatch(name)]
    return alloc_ids


def control_groups(allocs: Collection[str]) -> list[Path]:
    """Return the cgroups of these allocations' tasks, across all hierarchies."""
    cgroups: list[Path] = []
    # Other cgroups appear and disappear during the scan. walk tolerates that, but glob does not.
    for directory, children, _ in os.walk("/sys/fs/cgroup") if allocs else ():
        if os.path.basename(directory) == DEFAULT_PARENT:
            cgroups += [
                Path(directory, name) for name in children if name.partition(".")[0] in allocs
            ]
    return sorted(cgroups)


def _remove_networks(allocs: Collection[str]) -> None:
    run_dir = NetworkSettings().run_dir
    networks = AllocNetworks(run_dir, Plugins([PACKAGED]), Firewall(run_dir), SystemClock())
    for alloc_id in sorted(allocs):
        if (record := networks.noted(alloc_id)) is not None:
            networks.remove(record)
