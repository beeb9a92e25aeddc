"""Build a container's binds and mounts. Pure.

`resolve` resolves symlinks on the host.
"""

import posixpath
from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import (
    TaskConfig,
    TaskMount,
    TaskPaths,
    TaskVolume,
    translated,
)
from nomadpy.agent.drivers.docker.container_config.permissions import (
    ConfigRefusedError,
    check_granted_path,
)
from nomadpy.agent.drivers.docker.policy import (
    DockerPolicy,
    DockerTaskConfig,
    Mount,
)
from nomadpy.jobspec.docker_needs import nfs_access
from nomadpy.models.access.grant import (
    is_read_only,
    path_access,
)
from nomadpy.models.allocations.reserved_directories import AGENT_FOLDERS

_PROPAGATION = {"private": "rprivate", "host-to-task": "rslave", "bidirectional": "rshared"}
_COVER_BYTES = 64 << 10
# A container's directories as seen from inside.
SEEN = TaskPaths(alloc="/alloc", task="/", local="/local", secrets="/secrets", logs="/alloc/logs")
# Keys that refer to host files. The container side of a volume or mount is translated here.
HOST_KEYS = frozenset(("devices", "load", "logging", "mount", "mounts", "volumes"))


def container_binds(
    config: DockerTaskConfig,
    task: TaskConfig,
    policy: DockerPolicy,
    resolve: Callable[[str], str],
) -> list[str]:
    label = policy.volumes.selinuxlabel
    standard = (
        (task.paths.alloc, SEEN.alloc),
        (task.paths.local, SEEN.local),
        (task.paths.secrets, SEEN.secrets),
    )
    root = posixpath.dirname(posixpath.normpath(task.paths.alloc))
    targets = [_target(volume.split(":")[1], task) for volume in config.volumes]
    targets += [volume_target(volume, task) for volume in task.volumes]
    binds = []
    for source, target in standard:
        # Docker rejects two mounts at one path, and applications do ask for /secrets.
        if target in map(posixpath.normpath, targets):
            continue
        if ":" in source:
            raise ConfigRefusedError(f"cannot mount {source!r}: the path contains a colon")
        # A container that mounts a parent directory can put a symlink there, which Docker would follow.
        if resolve(source) != posixpath.join(resolve(root), posixpath.relpath(source, root)):
            raise ConfigRefusedError(f"{source} was replaced by a symlink; start a new allocation")
        binds.append(f"{source}:{target}" + (f":{label}" if label else ""))
    for volume in config.volumes:
        source, target, *mode = volume.split(":")
        if config.volume_driver and not source.startswith("/"):
            if not policy.volumes.enabled:
                raise ConfigRefusedError("volumes are not enabled; cannot use volume driver")
        else:
            source = _host_path(source, task, policy, resolve, read_only=is_read_only(volume))
            if ":" in source:
                raise ConfigRefusedError(f"cannot mount {source!r}: the path contains a colon")
        options = [option for part in mode for option in part.split(",")]
        if label and not {"z", "Z"} & set(options):
            options.append(label)
        binds.append(
            f"{source}:{_target(target, task)}" + (f":{','.join(options)}" if options else "")
        )
    return binds + [_labeled_bind(v, task, label) for v in task.volumes if v.selinux_label or label]


def writable_sources(config: DockerTaskConfig) -> list[str]:
    """Return the absolute host paths and the Docker volume names that a valid config mounts read-write."""
    sources = [
        mount.source
        for mount in (*config.mount, *config.mounts)
        if not mount.readonly and (mount.type == "volume" or mount.source.startswith("/"))
    ]
    for volume in config.volumes:
        source, _, *mode = volume.split(":")
        if (config.volume_driver or source.startswith("/")) and "ro" not in ",".join(mode).split(
            ","
        ):
            sources.append(source)
    return [source for source in sources if source]


def _labeled_bind(volume: TaskVolume, task: TaskConfig, label: str) -> str:
    """Express a volume as a bind, the only form that supports an SELinux label."""
    target = volume_target(volume, task)
    for path in (volume.path, target):
        if ":" in path:
            raise ConfigRefusedError(f"cannot mount {path!r}: the path contains a colon")
    options = [
        "ro" if volume.read_only else "rw",
        _PROPAGATION[volume.propagation],
        volume.selinux_label or label,
    ]
    return f"{volume.path}:{target}:{','.join(options)}"


def _volume_mount(volume: TaskVolume, task: TaskConfig) -> dict[str, Any]:
    """Build a host volume mount. The operator offers it by name, so volumes.enabled is not required."""
    return {
        "Type": "bind",
        "Source": volume.path,
        "Target": volume_target(volume, task),
        "ReadOnly": volume.read_only,
        "BindOptions": {"Propagation": _PROPAGATION[volume.propagation]},
    }


def volume_target(volume: TaskVolume, task: TaskConfig) -> str:
    """Return the volume's mount point in the container."""
    return posixpath.normpath(_target(volume.target, task))


def container_mounts(
    config: DockerTaskConfig,
    task: TaskConfig,
    policy: DockerPolicy,
    resolve: Callable[[str], str],
) -> list[dict[str, Any]]:
    labeled = bool(policy.volumes.selinuxlabel)
    return [
        *(_mount(m, task, policy, resolve) for m in (*config.mount, *config.mounts)),
        *(_volume_mount(v, task) for v in task.volumes if not (v.selinux_label or labeled)),
        *(
            _device_mount(m, task)
            for m in task.mounts
            if m.task_path not in _generated_files(config)
        ),
        *_covers(config, task),
    ]


def _covers(config: DockerTaskConfig, task: TaskConfig) -> list[dict[str, Any]]:
    """Return an empty tmpfs for each hidden folder that none of the task's own mounts covers."""
    if not task.hidden_folders:
        return []
    own = [volume.split(":")[1] for volume in config.volumes]
    own += [mount.target for mount in (*config.mount, *config.mounts)]
    own += [volume.target for volume in task.volumes]
    taken = {posixpath.normpath(_target(target, task)) for target in own}
    targets = (posixpath.join(SEEN.alloc, folder) for folder in task.hidden_folders)
    # It is writable, so that Docker can create mount points in it.
    return [
        {"Type": "tmpfs", "Target": target, "TmpfsOptions": {"SizeBytes": _COVER_BYTES}}
        for target in targets
        if taken.isdisjoint((target, SEEN.alloc))
    ]


def _generated_files(config: DockerTaskConfig) -> list[str]:
    """Return the files that Docker generates from this container's config."""
    names = config.dns_servers or config.dns_search_domains or config.dns_options
    return (["/etc/resolv.conf"] if names else []) + (["/etc/hosts"] if config.extra_hosts else [])


def _device_mount(mount: TaskMount, task: TaskConfig) -> dict[str, Any]:
    """A mount that a device needs, such as its libraries. It comes from a plugin, so volumes.enabled is not required."""
    result: dict[str, Any] = {
        "Type": "bind",
        "Source": mount.host_path,
        "Target": _target(mount.task_path, task),
        "ReadOnly": mount.read_only,
    }
    if mount.propagation:
        result["BindOptions"] = {"Propagation": mount.propagation}
    return result


def _mount(
    mount: Mount, task: TaskConfig, policy: DockerPolicy, resolve: Callable[[str], str]
) -> dict[str, Any]:
    result: dict[str, Any] = {
        "Type": mount.type,
        "Target": _target(mount.target, task),
        "ReadOnly": mount.readonly,
    }
    if mount.type == "bind":
        result["Source"] = _host_path(mount.source, task, policy, resolve, read_only=mount.readonly)
        if mount.bind_options.propagation:
            result["BindOptions"] = {"Propagation": mount.bind_options.propagation}
    elif mount.type == "tmpfs":
        options = {"SizeBytes": mount.tmpfs_options.size, "Mode": mount.tmpfs_options.mode}
        result["TmpfsOptions"] = {name: value for name, value in options.items() if value}
    else:
        if not policy.volumes.enabled and nfs_access(msgspec.to_builtins(mount)) not in task.grants:
            raise ConfigRefusedError("volumes are not enabled; cannot mount volume")
        volume = mount.volume_options
        result["Source"] = mount.source
        result["VolumeOptions"] = {"NoCopy": volume.no_copy, "Labels": volume.labels}
        if volume.driver_config.name:
            driver = volume.driver_config
            result["VolumeOptions"]["DriverConfig"] = {
                "Name": driver.name,
                "Options": driver.options,
            }
    return result


def _host_path(
    source: str,
    task: TaskConfig,
    policy: DockerPolicy,
    resolve: Callable[[str], str],
    *,
    read_only: bool,
) -> str:
    """Return the absolute source path. It may be outside the allocation directory only if the operator allows that."""
    path = posixpath.normpath(posixpath.join(task.paths.task, source))
    root = posixpath.dirname(posixpath.normpath(task.paths.alloc))
    real, real_root = resolve(path), resolve(root)
    if policy.volumes.enabled:
        return real
    first = posixpath.relpath(real, real_root).partition("/")[0]
    if first == ".." and policy.volumes.allowed_root(real):
        return real
    if first == ".." and path_access(path, read_only=read_only) in task.grants:
        check_granted_path(path, real)
        return real
    if first == ".." and policy.volumes.allowed_paths:
        raise ConfigRefusedError(
            f"cannot mount host path {source!r}: with symlinks resolved, it is outside volumes "
            f"{{ allowed_paths }} ({', '.join(policy.volumes.allowed_paths)})"
        )
    if first == "..":
        raise ConfigRefusedError(
            f"volumes are not enabled; cannot mount host path {source!r} outside the allocation"
        )
    if first in (".", *AGENT_FOLDERS):
        raise ConfigRefusedError(
            f"volumes are not enabled; cannot mount {source!r}, which contains the agent's files. "
            "Mount ../alloc or a task directory instead"
        )
    return real


def _target(target: str, task: TaskConfig) -> str:
    """Return a container path. When paired with a host path, `${NOMAD_TASK_DIR}` was expanded to the host's path here too."""
    return posixpath.join("/", translated(target, task.paths, SEEN))
