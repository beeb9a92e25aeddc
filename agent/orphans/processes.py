"""Attribute the host's processes to this client's tasks by reading /proc. Everything here blocks.

Paths alone prove nothing, because another agent may use the same data directory path in another mount namespace.
The lease watchdog imports this module without site-packages.
"""

import contextlib
import os
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from nomadpy.agent.alloc_dir.mount_table import Location, MountTable
from nomadpy.agent.drivers.supervisor import process

# An `exec` task's root is its task directory, and a container has these subdirectories of it.
_TASK_MOUNTS = ("/", "/local", "/secrets")


class Writer(NamedTuple):
    """A process of one of this client's tasks that can write to `volume`."""

    pid: int
    alloc_id: str
    task: str
    volume: str


def runs_in(pid: int, alloc_root: str) -> bool:
    """Return whether a process or its supervisor runs in an allocation's directory, even a deleted one."""
    stat = process.read_stat(pid)
    for candidate in (pid, stat.ppid) if stat else ():
        with contextlib.suppress(OSError):
            cwd = os.readlink(f"/proc/{candidate}/cwd").removesuffix(" (deleted)")
            if MountTable().locate(alloc_root).contains(MountTable(candidate).locate(cwd)):
                return True
    return False


def container_writers(alloc_dir: str, volumes: Sequence[str]) -> Iterator[Writer]:
    """Yield a process of each isolated task that has one of the volumes mounted read-write.

    volumes: host paths, or names of Docker volumes. This works while the container runtime is down.
    """
    agent_mounts = MountTable()
    base = agent_mounts.locate(alloc_dir)
    located = {
        path: agent_mounts.locate(os.path.realpath(path)) for path in volumes if os.path.isabs(path)
    }
    for pid, table in _mount_namespaces():
        if (owner := _task_of(table, base)) is None:
            continue
        sources = [mount.source for mount in table.mounts if mount.writable]
        for volume in volumes:
            if any(_overlaps(source, located.get(volume) or volume) for source in sources):
                yield Writer(pid, *owner, volume)


def isolated_processes(alloc_root: str) -> Iterator[int]:
    """Yield every process in the allocation's containers and `exec` tasks."""
    alloc_dir, alloc_id = os.path.split(os.path.realpath(alloc_root))
    base = MountTable().locate(alloc_dir)
    is_owned = {os.readlink("/proc/self/ns/mnt"): False}
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            namespace = os.readlink(f"/proc/{pid}/ns/mnt")
            if namespace not in is_owned:
                owner = _task_of(MountTable(pid), base)
                is_owned[namespace] = owner is not None and owner[0] == alloc_id
            if is_owned[namespace]:
                yield int(pid)


def has_open(pid: int, directory: str) -> bool:
    """Return whether a process without isolation works in a directory or has a file in it open."""
    prefix = os.path.join(os.path.realpath(directory), "")
    for link in ("cwd", *(f"fd/{name}" for name in _list(f"/proc/{pid}/fd"))):
        with contextlib.suppress(OSError):
            if os.path.join(os.readlink(f"/proc/{pid}/{link}"), "").startswith(prefix):
                return True
    return False


def _overlaps(source: Location, volume: Location | str) -> bool:
    if isinstance(volume, str):
        return source.path.endswith(f"/volumes/{volume}/_data")
    return source.contains(volume) or volume.contains(source)


def _task_of(table: MountTable, base: Location) -> tuple[str, str] | None:
    for mount in table.mounts:
        if mount.point in _TASK_MOUNTS and base.contains(mount.source):
            match os.path.relpath(mount.source.path, base.path).split("/"):
                case [alloc_id, task, *rest] if mount.point == "/" + "/".join(rest):
                    return alloc_id, task
    return None


def _mount_namespaces() -> Iterator[tuple[int, MountTable]]:
    seen = {os.readlink("/proc/self/ns/mnt")}
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        for thread in _threads(pid):
            with contextlib.suppress(OSError):
                namespace = os.readlink(f"/proc/{thread}/ns/mnt")
                if namespace not in seen:
                    yield int(pid), MountTable(thread)
                    seen.add(namespace)
                break


def _threads(pid: str) -> Iterator[str]:
    """Yield the main thread first. After a kill, it may exit while another is still blocked in a write."""
    yield pid
    yield from _list(f"/proc/{pid}/task")


def _list(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        return []
