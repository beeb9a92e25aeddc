"""Resolve a task's volume_mount blocks to host directories. Pure."""

import posixpath
from collections.abc import Callable, Mapping

from nomadpy.agent.alloc_dir.private_paths import is_within
from nomadpy.agent.drivers.base import TaskVolume
from nomadpy.agent.hooks.base import SetupError
from nomadpy.agent.task_env import alloc_index, group_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.nodes.volume_names import find_volume

PROPAGATIONS = ("private", "host-to-task", "bidirectional")


def source_of(request: VolumeRequest, alloc_name: str) -> str:
    """Return the volume's name on the node: the source, plus the allocation index for `per_alloc` volumes."""
    return f"{request.source}[{alloc_index(alloc_name)}]" if request.per_alloc else request.source


def task_volumes(
    alloc: Allocation,
    task: Task,
    on_node: Mapping[str, HostVolumeInfo],
    resolve: Callable[[str], str],
    csi: Mapping[str, tuple[str, str]] | None = None,
) -> list[TaskVolume]:
    """Return a task's mounts in job order. resolve: interpolates `${...}`.

    csi: the mounted CSI volumes by their name in the group, each with its path and the directory that its plugin can
    write.

    Raises SetupError, naming the volume. A missing volume may return, so the restart policy retries.
    """
    requested = group_of(alloc).volumes or {}
    volumes: list[TaskVolume] = []
    for mount in task.volume_mounts or []:
        name = resolve(mount.volume or "")
        request = requested.get(name)
        if request is None:
            raise SetupError(f"volume {name!r} is not declared in the group")
        source = source_of(request, alloc.name)
        if request.type == "host":
            info = find_volume(on_node, alloc.namespace, source)
            enclosing = _enclosing(info.path, on_node) if info else ""
        else:
            path, enclosing = (csi or {}).get(name, ("", ""))
            info = HostVolumeInfo(path=path) if path else None
        if info is None:
            raise SetupError(f"volume {source!r} is not on this node", recoverable=True)
        target = resolve(mount.destination or "")
        if not target:
            raise SetupError(f"volume {source!r}: the mount has no destination")
        propagation = resolve(mount.propagation_mode or "") or "private"
        if propagation not in PROPAGATIONS:
            raise SetupError(f"volume {source!r}: {propagation!r} is not a propagation mode")
        volumes.append(
            TaskVolume(
                name=source,
                path=info.path,
                target=target,
                read_only=info.read_only or request.read_only or bool(mount.read_only),
                propagation=propagation,
                enclosing=enclosing,
                selinux_label=mount.se_linux_label or "",
            )
        )
    return volumes


def _enclosing(path: str, on_node: Mapping[str, HostVolumeInfo]) -> str:
    """Return the innermost other writable volume that contains the path; "" if there is none."""
    path = posixpath.normpath(path)
    writable = (
        posixpath.normpath(volume.path) for volume in on_node.values() if not volume.read_only
    )
    return max(
        (other for other in writable if other != path and is_within(path, other)), default=""
    )


def uses(alloc: Allocation, volume: str) -> bool:
    """Whether the allocation's group requests this host volume."""
    requests = (group_of(alloc).volumes or {}).values()
    return any(r.type == "host" and source_of(r, alloc.name) == volume for r in requests)


def writes_to(alloc: Allocation, volume: str) -> bool:
    """Whether any of the allocation's tasks mounts this host volume read-write."""
    return any(_mounts_writable(alloc, task, volume) for task in group_of(alloc).tasks or ())


def may_write(alloc: Allocation, task: Task, volume: str) -> bool:
    """Whether a task can change a host volume that its group uses. A `raw_exec` task needs no mount for that."""
    return task.driver == "raw_exec" or _mounts_writable(alloc, task, volume)


def _mounts_writable(alloc: Allocation, task: Task, volume: str) -> bool:
    group = group_of(alloc)
    writable = [mount.volume or "" for mount in task.volume_mounts or () if not mount.read_only]
    return any(
        request.type == "host"
        and not request.read_only
        and source_of(request, alloc.name) == volume
        # An interpolated name could refer to any of the group's volumes.
        and any(mounted == name or "${" in mounted for mounted in writable)
        for name, request in (group.volumes or {}).items()
    )
