"""Change files so that readers, and a host that has lost power, see the old or the new contents, never a mixture."""

import contextlib
import os
import threading
from pathlib import Path

from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.files.presence import exists
lazy from nomadpy.runtime import libc

_ABANDONED_S = 600


def replace_file(path: Path, content: bytes, mode: int, *, fsync: bool = True) -> None:
    """Replace a file atomically, and with `fsync`, durably. Raises OSError."""
    _write(path, content, mode, fsync=fsync)
    with contextlib.suppress(OSError):  # The write succeeded, and the next one tries again.
        _remove_abandoned(path)


def _remove_abandoned(path: Path) -> None:
    """Delete the temporary files of writers that crashed, which can hold keys. A recent one may still be in use."""
    prefix = f".{path.name}."
    for name in os.listdir(path.parent):
        if name.startswith(prefix) and name.endswith(".new") and name[len(prefix) : -4].isdecimal():
            leftover = path.with_name(name)
            if path.lstat().st_mtime - leftover.lstat().st_mtime > _ABANDONED_S:
                leftover.unlink()


def _write(path: Path, content: bytes, mode: int, *, fsync: bool) -> None:
    temporary = path.with_name(f".{path.name}.{threading.get_native_id()}.new")
    try:
        # Exclusive creation never follows a link that the directory's owner has put there.
        temporary.unlink(missing_ok=True)
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            os.fchmod(file.fileno(), mode)
            file.write(content)
            if fsync:
                file.flush()
                os.fsync(file.fileno())
        temporary.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
    if fsync:
        sync_path(path.parent)


def ensure_file(path: Path, content: bytes, mode: int, *, fsync: bool = True) -> None:
    """Replace a file unless it has this content. That it exists proves nothing after a power cut. Raises OSError."""
    if not exists(path) or path.read_bytes() != content:
        # Callers fill whole directories, so listing one for each file would take quadratic time.
        _write(path, content, mode, fsync=fsync)


def remove_file(path: Path) -> None:
    """Delete a file durably, if it exists. Raises OSError."""
    try:
        path.unlink()
    except FileNotFoundError:
        return
    sync_path(path.parent)


def sync_file_system(path: Path) -> None:
    """Flush the file system of `path`, or of its nearest readable parent, for files that others wrote. Raises OSError."""
    readable = next((part for part in (path, *path.parents) if os.access(part, os.R_OK)), path)
    with open_fd(readable, os.O_RDONLY) as descriptor:
        libc.syncfs(descriptor)


def sync_path(path: Path) -> None:
    """Flush a file's contents, or a directory's entries, to disk. Raises OSError."""
    with open_fd(path, os.O_RDONLY) as descriptor:
        os.fsync(descriptor)
