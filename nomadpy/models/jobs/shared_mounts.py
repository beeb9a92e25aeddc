"""The task metadata that records which mounts may have several writers. Updates, one-off commands and scaling follow it."""

import posixpath
from collections.abc import Iterable, Mapping

SHARED_KEY = "nomadpy_shared_mounts"
"""The container paths that several instances may write to at the same time, separated by colons."""
SINGLE_WRITER_KEY = "nomadpy_single_writer_mounts"
"""The paths that the user has limited to one writer. Nothing is known about a path in neither list."""
WRITER_KEYS = (SHARED_KEY, SINGLE_WRITER_KEY)
WRITER_DIFF_FIELDS = tuple(f"Meta[{key}]" for key in WRITER_KEYS)


def encode_paths(paths: Iterable[str]) -> str:
    """Return the value for one of the keys."""
    return ":".join(sorted({_entry(path) for path in paths}))


def lists_path(meta: Mapping[str, str] | None, key: str, path: str) -> bool:
    """Return whether a task's metadata lists a container path under one of the keys."""
    return _entry(path) in (meta or {}).get(key, "").split(":")


def _entry(path: str) -> str:
    return posixpath.normpath(path).replace("%", "%25").replace(":", "%3A")
