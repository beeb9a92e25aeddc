"""Mount a part of a volume. Other tasks can write to the volume, so no symlink in it is followed."""

import os
import posixpath
import stat

import msgspec

from nomadpy.agent.alloc_dir.mount_stage import opened_exactly
from nomadpy.agent.alloc_dir.private_paths import is_within
from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskVolume
from nomadpy.agent.drivers.docker.container_config.mounts import volume_target
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig


def with_subpaths(task: TaskConfig, config: DockerTaskConfig) -> tuple[TaskConfig, list[str]]:
    """Return the task with its volumes narrowed, and the destinations to seed. Blocks. Raises DriverError."""
    if os.geteuid() != 0:
        raise DriverError("volume_subpath requires an agent that runs as root")
    volumes = {volume_target(volume, task): volume for volume in task.volumes}
    files = set()
    for subpath in config.volume_subpath:
        if (target := posixpath.normpath(subpath.target)) not in volumes:
            raise DriverError(f"volume_subpath: {target} is not a volume_mount destination")
        try:
            volumes[target] = _narrowed(volumes[target], subpath.path)
        except OSError as cause:
            message = f"cannot mount {subpath.path!r} of the volume at {target}: {cause.strerror}"
            raise DriverError(message, recoverable=True) from cause
        if not os.path.isdir(volumes[target].path):
            files.add(target)
    seeded = [target for target in config.seed_volumes if posixpath.normpath(target) not in files]
    return msgspec.structs.replace(task, volumes=list(volumes.values())), seeded


def _narrowed(volume: TaskVolume, subpath: str) -> TaskVolume:
    """`enclosing` makes the driver pin the path, so that it cannot be swapped before Docker mounts it."""
    path, enclosing = os.path.realpath(volume.path), volume.enclosing or volume.path
    if not is_within(path, os.path.realpath(enclosing)):
        raise DriverError(f"cannot mount {volume.path}: a symlink points outside {enclosing}")
    for name in posixpath.normpath(subpath).split("/"):
        if not volume.read_only:
            _create_directory(path, name)
        path = os.path.normpath(os.path.join(path, name))
    with opened_exactly(path):
        return msgspec.structs.replace(volume, path=path, enclosing=enclosing)


def _create_directory(parent: str, name: str) -> None:
    """A new directory gets its parent's owner and mode, so that the same users can write to it."""
    with opened_exactly(parent) as directory:
        try:
            os.mkdir(name, dir_fd=directory)
        except FileExistsError:
            return
        status = os.fstat(directory)
        created = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
    try:
        os.fchown(created, status.st_uid, status.st_gid)
        os.fchmod(created, stat.S_IMODE(status.st_mode))
    finally:
        os.close(created)
