"""Find the stored data that a job mounts, and what another version of the job would leave behind."""

import posixpath
from collections.abc import Iterator
from typing import Any, Literal, NamedTuple

from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task


class DataMount(NamedTuple):
    """A volume or host path in a task. subpath: the part of the volume that is mounted, or "" for all of it."""

    task: str
    target: str
    kind: Literal["volume", "host"]
    source: str
    read_only: bool
    subpath: str = ""

    @property
    def location(self) -> str:
        """The source with its subpath."""
        return f"{self.source}/{self.subpath}" if self.subpath else self.source

    @property
    def label(self) -> str:
        """Its name in messages."""
        return f'the {"volume" if self.kind == "volume" else "host path"} "{self.location}"'

    def overlaps(self, other: DataMount) -> bool:
        """Whether both reach the same files."""
        outer, inner = sorted((f"{self.location}/", f"{other.location}/"))
        return self.source == other.source and inner.startswith(outer)


def data_mounts(job: Job) -> list[DataMount]:
    """Return the volumes and host paths that a job's tasks mount."""
    groups = job.task_groups or ()
    return [
        mount for group in groups for task in group.tasks or () for mount in _mounts(group, task)
    ]


def task_storage(group: TaskGroup, task: Task) -> Iterator[DataMount]:
    """Like `data_mounts` for one task, plus its `mount` blocks and Docker volumes."""
    yield from _mounts(group, task)
    config = (task.config or {}) if task.driver in ("docker", "podman") else {}
    for bind in _listed(config.get("volumes")) if config.get("volume_driver") else ():
        source, target, options = [*str(bind).split(":"), "", ""][:3]
        if not source.startswith("/"):
            read_only = "ro" in options.split(",")
            yield DataMount(task.name, posixpath.normpath(target), "volume", source, read_only)
    for block in (*_listed(config.get("mount")), *_listed(config.get("mounts"))):
        if not isinstance(block, dict) or not (source := str(block.get("source") or "")):
            continue
        target = posixpath.normpath(str(block.get("target")))
        read_only = bool(block.get("readonly"))
        if block.get("type", "volume") == "volume":
            yield DataMount(task.name, target, "volume", source, read_only)
        elif source.startswith("/"):
            yield DataMount(task.name, target, "host", source, read_only)


def is_network_share(task: Task, mount: DataMount) -> bool:
    """Whether a Docker volume has a driver configuration, as for NFS, and so can be the same on every node."""
    config = task.config or {}
    return any(
        block.get("source") == mount.source and "driver_config" in str(block.get("volume_options"))
        for block in (*_listed(config.get("mount")), *_listed(config.get("mounts")))
        if isinstance(block, dict)
    )


def only_reads_host_paths(group: TaskGroup) -> bool:
    """Whether a group of containers mounts host paths, and is known to write to none of them."""
    read_only = []
    for task in group.tasks or ():
        config = task.config or {}
        if task.driver not in ("docker", "podman"):
            return False
        read_only += [mount.read_only for mount in _mounts(group, task) if mount.kind == "host"]
        for block in (*_listed(config.get("mount")), *_listed(config.get("mounts"))):
            if isinstance(block, dict) and block.get("type") != "tmpfs":
                read_only.append(block.get("readonly") is True)
    return bool(read_only) and all(read_only)


def detached_mounts(old: Job, new: Job) -> list[DataMount]:
    """Return the volumes and writable host paths that `old` mounts and `new` does not."""
    kept = {
        name for mount in data_mounts(new) for name in (mount.source, (mount.source, mount.subpath))
    }
    return [
        mount
        for mount in data_mounts(old)
        if (mount.source if mount.read_only else (mount.source, mount.subpath)) not in kept
        and (mount.kind == "volume" or not mount.read_only)
    ]


def detach_warnings(old: Job | None, new: Job) -> list[str]:
    """Return a warning for each mount that replacing `old` detaches."""
    return [
        f'this version detaches {mount.label} from {mount.target} in task "{mount.task}"; its data is kept'
        for mount in (detached_mounts(old, new) if old else ())
    ]


def unmanaged_data(job: Job) -> Iterator[str]:
    """Describe the host directories and Docker volumes that a job's containers write to, which the cluster cannot copy."""
    for group in job.task_groups or ():
        for task in group.tasks or ():
            if task.driver in ("docker", "podman"):
                yield from _container_data(task.config or {})


def _container_data(config: dict[str, Any]) -> Iterator[str]:
    mounts = [*_listed(config.get("mount")), *_listed(config.get("mounts"))]
    for bind in _listed(config.get("volumes")):
        source, target, options = [*str(bind).split(":"), "", ""][:3]
        kind = "volume" if config.get("volume_driver") == "local" else "bind"
        mounts.append(
            {
                "type": kind,
                "source": source,
                "target": target,
                "readonly": "ro" in options.split(","),
            }
        )
    for mount in mounts:
        if not isinstance(mount, dict) or mount.get("readonly"):
            continue
        if (source := str(mount.get("source", ""))).startswith("/"):
            if not why_not_data(source, str(mount.get("target", ""))):
                yield f"the host directory {source}"
        elif source and mount.get("type", "volume") == "volume":
            yield f'the Docker volume "{source}"'


def _mounts(group: TaskGroup, task: Task) -> Iterator[DataMount]:
    config = (task.config or {}) if task.driver in ("docker", "podman") else {}
    for bind in _listed(config.get("volumes")):
        source, target, options = [*str(bind).split(":"), "", ""][:3]
        if source.startswith("/"):
            read_only = "ro" in options.split(",")
            yield DataMount(task.name, posixpath.normpath(target), "host", source, read_only)
    subpaths = {
        posixpath.normpath(str(block.get("target"))): str(block.get("path"))
        for block in _listed(config.get("volume_subpath"))
        if isinstance(block, dict)
    }
    for mount in task.volume_mounts or ():
        if request := (group.volumes or {}).get(mount.volume or ""):
            target = posixpath.normpath(mount.destination or "")
            read_only = bool(mount.read_only or request.read_only)
            yield DataMount(
                task.name, target, "volume", request.source, read_only, subpaths.get(target, "")
            )


def _listed(value: Any) -> list[Any]:
    """Servers store a driver's configuration whatever its types are."""
    return value if isinstance(value, list) else [value] if value else []
