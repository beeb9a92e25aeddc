"""Locate a task's cgroup on hosts with cgroup v1, v2 or both.

Returns the cgroup directories that a task joins so that all its processes can be tracked. The supervisor creates,
joins and kills them (drivers/supervisor/process.py), and cpu_control.py sets CPU limits.
"""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

import msgspec

from nomadpy.agent.drivers.supervisor import process
from nomadpy.runtime import logs

log = logs.get(__name__)

DEFAULT_PARENT = "nomad.slice"
RUNTIME_UNITS = "/run/systemd/system"
"""Where an agent that runs as a systemd service defines its slice; see daemon/systemd.py."""
_NAMED = "name=systemd"


class Hierarchies(msgspec.Struct, frozen=True, kw_only=True):
    """The mounted cgroup hierarchies.

    unified: the v2 mount point, or "". legacy: maps v1 controllers to mount points. mounts: all mount points of
    both versions. named: the mount point of systemd's named hierarchy, or "". own: maps each hierarchy to this
    process's cgroup, with the key "" for v2.
    """

    unified: str = ""
    named: str = ""
    mounts: list[str] = []
    legacy: dict[str, str] = {}
    own: dict[str, str] = {}

    @property
    def version(self) -> str:
        """The cgroup version that has the controllers: "2", "1", or "" if neither does."""
        if self.legacy:
            return "1"
        return "2" if self.unified else ""


def detect(mounts: str = "/proc/self/mounts", membership: str = "/proc/self/cgroup") -> Hierarchies:
    """Read the mounts of this process; empty when they cannot be read."""
    unified, systemd_mount = "", ""
    legacy: dict[str, str] = {}
    points: list[str] = []
    for line in _lines(mounts):
        _, point, kind, options, *_ = line.split(" ")
        if kind in ("cgroup", "cgroup2") and point not in points:
            points.append(point)
        if kind == "cgroup2":
            unified = unified or point
        elif kind == "cgroup":
            for option in options.split(","):
                if option in ("freezer", "memory", "pids", "cpu", "cpuset"):
                    legacy[option] = point
                elif option == _NAMED:
                    systemd_mount = point
    own_cgroups = _membership(membership)
    return Hierarchies(
        unified=unified, named=systemd_mount, mounts=points, legacy=legacy, own=own_cgroups
    )


def task_folders(found: Hierarchies, parent: str, name: str) -> list[str]:
    """Return the cgroup directories for task `name` under `parent`; [] if this process cannot create any.

    v2 is preferred on hybrid hosts because it can kill a cgroup atomically. A v2 cgroup with processes cannot have
    children, so `parent` is at the root. On v1, it stays under this process's cgroup, whose limits still apply.
    """
    candidates = []
    if found.unified:
        candidates.append(os.path.join(found.unified, parent.strip("/"), name))
    elif "freezer" in found.legacy:
        candidates.append(_child_cgroup_path(found, "freezer", parent, name))
    if "memory" in found.legacy:
        # This controller counts OOM kills.
        candidates.append(_child_cgroup_path(found, "memory", parent, name))
    for controller in ("cpu", "cpuset"):
        if candidates and controller in found.legacy:
            # Next to the other drivers' tasks, because weights only compare between siblings.
            top = os.path.join(found.legacy[controller], parent.strip("/"))
            if controller == "cpu" or _prepare_cpuset(found.legacy[controller], parent):
                candidates.append(os.path.join(top, name))
    candidates = list(dict.fromkeys(candidates))
    usable = [directory for directory in candidates if _can_create(os.path.dirname(directory))]
    tracks = bool(usable) and usable[0] == candidates[0]
    return usable if tracks else []


def _prepare_cpuset(mount: str, parent: str) -> bool:
    """Have new version 1 cpusets below `parent` inherit its CPUs and memory nodes; an empty one cannot be joined."""
    above = Path(mount)
    try:
        for name in parent.strip("/").split("/"):
            directory = above / name
            directory.mkdir(exist_ok=True)
            for file in ("cpuset.cpus", "cpuset.mems"):
                if not (directory / file).read_text(encoding="ascii").strip():
                    (directory / file).write_bytes((above / file).read_bytes())
            above = directory
        (above / "cgroup.clone_children").write_text("1", encoding="ascii")
    except OSError:
        return False
    return True


def folders_of(found: Hierarchies, pid: int, name: str) -> list[str]:
    """The cgroups of a process, each cut off after the component that contains `name`; others are left out."""
    mounts = {"": found.unified, **found.legacy}
    directories = []
    for controller, path in _membership(f"/proc/{pid}/cgroup").items():
        head, matched, tail = path.partition(name)
        if matched and mounts.get(controller):
            directories.append(mounts[controller] + head + name + tail.partition("/")[0])
    return list(dict.fromkeys(directories))


def memory_use(folders: list[str]) -> tuple[int, int]:
    """Current and peak memory use in bytes; 0 where the kernel does not report it. Blocking."""

    def read(*names: str) -> int:
        lines = (
            line
            for directory in folders
            for name in names
            for line in _lines(f"{directory}/{name}")
        )
        return max(map(int, lines), default=0)

    return (
        read("memory.current", "memory.usage_in_bytes"),
        read("memory.peak", "memory.max_usage_in_bytes"),
    )


def container_folders(found: Hierarchies, path: str) -> list[str]:
    """Return the cgroup directories that an OCI runtime creates for an absolute `cgroupsPath`."""
    return [os.path.join(mount, path.strip("/")) for mount in found.mounts]


def supervisor_folders(found: Hierarchies, parent: str) -> list[str]:
    """Return the cgroups for supervisors, outside the agent's service. Skips any that cannot be created.

    When a service stops, systemd kills everything in its cgroup: in the unified hierarchy on v2 and hybrid hosts,
    and in the named hierarchy on hybrid and v1 hosts. Tasks start in their supervisor's cgroups.
    """
    directories = [
        os.path.join(mount, parent.strip("/"), "supervisors") for mount in _tracked(found)
    ]
    return [directory for directory in directories if _can_create(os.path.dirname(directory))]


def is_in_service(found: Hierarchies) -> bool:
    """Whether this process is in a dedicated cgroup that systemd may kill as a unit."""
    return any(found.own.get(name, "/") != "/" for name in _tracked(found).values())


def leave_service(found: Hierarchies, parent: str, pids: Iterable[int]) -> None:
    """Move processes that earlier versions left in this process's cgroups to the supervisors' cgroups. Blocking."""
    for directory in supervisor_folders(found, parent):
        name = next(n for mount, n in _tracked(found).items() if directory.startswith(f"{mount}/"))
        own_cgroup = found.own.get(name, "/")
        for pid in pids:
            if own_cgroup != "/" and _membership(f"/proc/{pid}/cgroup").get(name) == own_cgroup:
                try:
                    os.makedirs(directory, exist_ok=True)
                    with open(f"{directory}/cgroup.procs", "w", encoding="ascii") as file:
                        file.write(str(pid))
                except OSError as error:
                    log.warning(
                        "process remains in the service's cgroup", pid=pid, error=str(error)
                    )


def _tracked(hierarchies: Hierarchies) -> dict[str, str]:
    """Map mount points to keys of `own`, for the hierarchies in which systemd tracks a service's processes."""
    mounts = {hierarchies.unified: "", hierarchies.named: _NAMED}
    return {mount: name for mount, name in mounts.items() if mount}


def enable_controllers(found: Hierarchies, parent: str) -> None:
    """On version 2, enable memory, cpu and cpuset for the children of `parent`, as far as the host allows."""
    if found.version != "2":
        return
    directory = found.unified
    # A cgroup can enable only the controllers that its parent has enabled.
    for name in ("", *parent.strip("/").split("/")):
        directory = os.path.join(directory, name)
        # One write each: the kernel rejects a whole write if one controller is unavailable.
        for controller in ("cpuset", "cpu", "memory"):
            with contextlib.suppress(OSError):
                Path(directory, "cgroup.subtree_control").write_text(
                    f"+{controller}", encoding="ascii"
                )


def overrides(found: Hierarchies, v2: str, v1: Iterable[tuple[str, str]]) -> list[str]:
    """Return the cgroups that a job requested with `cgroup_v2_override` or `cgroup_v1_override` (controller, path)."""
    if v2 and found.unified:
        return [os.path.join(found.unified, v2.removeprefix(found.unified).strip("/"))]
    return [
        os.path.join(
            found.legacy[controller], path.removeprefix(found.legacy[controller]).strip("/")
        )
        for controller, path in v1
        if controller in found.legacy
    ]


def remove_empty(found: Hierarchies, parent: str, alloc_id: str) -> list[str]:
    """Remove and return the empty cgroups of an allocation's tasks. Blocks.

    They are left behind when a supervisor is killed while starting or stopping a task.
    """
    paths = children(found, parent, f"{alloc_id}.")
    process.remove_cgroups(paths)
    return [path for path in paths if not os.path.isdir(path)]


def children(hierarchies: Hierarchies, parent: str, prefix: str) -> list[str]:
    """Return the entries of `parent` whose names start with `prefix`, in every hierarchy. Blocks."""
    tops = {os.path.join(mount, parent.strip("/")) for mount in hierarchies.mounts}
    tops |= {
        os.path.dirname(_child_cgroup_path(hierarchies, name, parent, ""))
        for name in hierarchies.legacy
    }
    return [
        f"{top}/{name}" for top in sorted(tops) for name in _names(top) if name.startswith(prefix)
    ]


def _names(directory: str) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:
        return []


def _membership(path: str) -> dict[str, str]:
    membership = {}
    for line in _lines(path):
        _, controllers, group = line.rstrip("\n").split(":", 2)
        for controller in controllers.split(","):
            membership[controller] = group
    return membership


def _child_cgroup_path(hierarchies: Hierarchies, controller: str, parent: str, name: str) -> str:
    own_cgroup = hierarchies.own.get(controller, "/").strip("/")
    return os.path.join(hierarchies.legacy[controller], own_cgroup, parent.strip("/"), name)


def _can_create(directory: str) -> bool:
    try:
        os.makedirs(directory, exist_ok=True)
    except OSError:
        return False
    return os.access(directory, os.W_OK)


def _lines(path: str) -> list[str]:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.readlines()
    except OSError:
        return []
