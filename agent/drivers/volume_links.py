"""Mount volumes as symlinks in the task directory, for drivers without file system isolation.

Unlike a bind mount, a symlink cannot cause the volume's contents to be deleted with the task directory. A symlink
cannot be read-only, so read-only mounts are rejected.
"""

import contextlib
import os
import posixpath
import stat
from pathlib import Path

from nomadpy.agent.alloc_dir.safe_directories import open_below
from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskVolume


def link_volumes(task: TaskConfig) -> None:
    """Create or verify the symlinks. Blocks on disk I/O. Raises a DriverError that names the volume."""
    for volume in task.volumes:
        if volume.read_only:
            raise DriverError(
                f"volume {volume.name!r}: read-only mounts require a driver with file system isolation"
            )
        parts = _link_components(task.paths.task, volume)
        try:
            _link(task.paths.task, parts, volume.path)
        except OSError as cause:
            raise DriverError(
                f"volume {volume.name!r}: cannot create a symlink at {volume.target!r}: {cause.strerror}"
            ) from cause


def _link_components(root: str, volume: TaskVolume) -> list[str]:
    """Return the symlink's path components, relative to the task directory."""
    root = posixpath.normpath(root)
    relative = posixpath.relpath(posixpath.normpath(posixpath.join(root, volume.target)), root)
    if relative == "." or relative.split("/")[0] == "..":
        raise DriverError(
            f"volume {volume.name!r}: {volume.target!r} is outside the task directory, and the driver "
            "has no file system isolation: use a relative destination"
        )
    return relative.split("/")


def _link(root: str, parts: list[str], path: str) -> None:
    *parents, name = parts
    dir_fd = open_below(Path(root), parents)
    try:
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISLNK(os.lstat(name, dir_fd=dir_fd).st_mode):
                # Left by an earlier start; the volume may have moved since.
                os.unlink(name, dir_fd=dir_fd)
        os.symlink(path, name, dir_fd=dir_fd)
    finally:
        os.close(dir_fd)
