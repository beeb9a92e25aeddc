"""Resolve a template path to a location in the allocation. Pure.

A path may be relative to the task directory, absolute as the task sees it (`/local/x`, `/alloc/data/x`), or the
host path of one of the task's directories, which is what `${NOMAD_TASK_DIR}` expands to for tasks without
isolation.
"""

import posixpath

import msgspec

from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.drivers.base import TaskPaths

_CHROOT_DRIVERS = ("exec", "java", "qemu")


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """A file location. folder: the task name, or SHARED for the group's shared directory. name: relative to it."""

    folder: str
    name: str


def place(path: str, task: str, paths: TaskPaths) -> Place | None:
    """Resolve a task's path. Returns None unless it is strictly inside one of the task's directories."""
    for directory, top in ((SHARED, paths.alloc), (task, paths.task)):
        if path.startswith(f"{top}/"):
            return _within(directory, path.removeprefix(f"{top}/"), task)
    relative = path.lstrip("/")
    if path.startswith("/") and relative.split("/")[0] == SHARED:
        return _within(SHARED, relative.removeprefix(SHARED), task)
    return _within(task, relative, task)


def through_alloc_mount(path: str, driver: str, paths: TaskPaths) -> str:
    """Redirect `alloc/...` to the shared directory if the driver mounts that over the task directory's `alloc`."""
    if driver not in _CHROOT_DRIVERS or f"{path}/".startswith(f"{paths.alloc}/"):
        return path
    relative = posixpath.normpath(path.removeprefix(f"{paths.task}/").lstrip("/"))
    top, _, rest = relative.partition("/")
    return f"{paths.alloc}/{rest}" if top == SHARED else path


def _within(folder: str, name: str, task: str) -> Place | None:
    if "\0" in name:
        return None
    # Normalize relative to the allocation directory, so that `../alloc/data/x` resolves to the shared file.
    top, _, rest = posixpath.normpath(f"{folder}/{name.lstrip('/')}").partition("/")
    return Place(folder=top, name=rest) if rest and top in (task, SHARED) else None
