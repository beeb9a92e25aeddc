"""Resolve a template path to a location in the allocation. Pure.

A path may be relative to the task directory, absolute as the task sees it (`/local/x`, `/alloc/data/x`), or the
host path of one of the task's directories, which is what `${NOMAD_TASK_DIR}` expands to for tasks without
isolation.
"""

from __future__ import annotations

import posixpath

import msgspec

from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.drivers.base import TaskPaths


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """A file location. folder: the task name, or SHARED for the group's shared directory. name: relative to it."""

    folder: str
    name: str


def place(path: str, task: str, paths: TaskPaths) -> Place | None:
    """Where `path` leads for a task; None when that is outside its directories, or one of them itself."""
    for folder, top in ((SHARED, paths.alloc), (task, paths.task)):
        if path.startswith(f"{top}/"):
            return _within(folder, path.removeprefix(f"{top}/"), task)
    plain = path.lstrip("/")
    if path.startswith("/") and plain.split("/")[0] == SHARED:
        return _within(SHARED, plain.removeprefix(SHARED), task)
    return _within(task, plain, task)


def _within(folder: str, name: str, task: str) -> Place | None:
    if "\0" in name:
        return None
    # As one path below the allocation's directory, so that `../alloc/data/x` is the shared file that it names.
    top, _, rest = posixpath.normpath(f"{folder}/{name.lstrip('/')}").partition("/")
    return Place(folder=top, name=rest) if rest and top in (task, SHARED) else None
