"""Replace a volume's files with restored ones. Functions block and raise OSError.

A backup is restored into a staging directory inside the volume, so a failed download changes nothing. A marker file exists from
the first deletion until the last rename is on disk.
"""

import contextlib
import os
import shutil
import stat
from pathlib import Path

from nomadpy.runtime import libc
from nomadpy.runtime.files.atomic_file import sync_path
lazy from nomadpy.agent.volumes.capture.tree import xattr_names

_STAGING, _MARKER = ".nomadpy-restore", ".nomadpy-restore-incomplete"
_HOLE_BYTES, _PAGE_BYTES = 256 << 10, 4096


def clear_staging(volume: Path) -> Path:
    """Remove whatever has the staging directory's name, and return its path."""
    _remove(volume / _STAGING)
    return volume / _STAGING


def create_staging(path: Path) -> None:
    """Create a directory without its parent's default ACL, which every restored file would inherit."""
    path.mkdir(0o700, parents=True, exist_ok=True)
    _clear_attributes(path)


def is_incomplete(volume: Path) -> bool:
    """Whether a replacement started and has not finished."""
    return os.path.lexists(volume / _MARKER)


def replace_files(volume: Path) -> None:
    """Make the volume a copy of the only directory in staging."""
    entries = list((volume / _STAGING).iterdir())
    if len(entries) != 1 or not stat.S_ISDIR(entries[0].lstat().st_mode):
        raise OSError("the backup does not contain exactly one directory")
    restored, marker = entries[0], volume / _MARKER
    root = restored.stat()
    for directory, _, names in os.walk(restored):
        for name in names:
            _restore_holes(os.path.join(directory, name))
    if not os.path.lexists(marker):
        marker.touch(mode=0o600, exist_ok=False)
    os.sync()
    for entry in list(volume.iterdir()):
        if entry.name not in (_STAGING, _MARKER):
            _remove(entry)
    for entry in list(restored.iterdir()):
        if entry.name not in (_STAGING, _MARKER):
            entry.rename(volume / entry.name)
    if os.geteuid() == 0:
        os.chown(volume, root.st_uid, root.st_gid)
    _clear_attributes(volume)
    # This includes extended attributes, and so ACLs.
    shutil.copystat(restored, volume)
    clear_staging(volume)
    os.sync()
    _remove(marker)
    os.utime(volume, ns=(root.st_atime_ns, root.st_mtime_ns))
    sync_path(volume)


def _attribute_names(path: Path | str) -> list[str]:
    return xattr_names(os.fsencode(path))


def _clear_attributes(directory: Path) -> None:
    """The other kinds can belong to the file system or the host."""
    for name in _attribute_names(directory):
        if name.startswith(("user.", "system.posix_acl_")):
            os.removexattr(directory, name)


def _restore_holes(path: str) -> None:
    """Turn long runs of zeros into holes. restic 0.14 fills them, which can push a volume over its size limit."""
    status = os.lstat(path)
    is_filled = _HOLE_BYTES <= status.st_size <= status.st_blocks * 512
    if not (stat.S_ISREG(status.st_mode) and is_filled and os.access(path, os.R_OK | os.W_OK)):
        return
    attributes = {name: os.getxattr(path, name) for name in _attribute_names(path)}
    # Without support for holes, the contents are still right.
    with open(path, "r+b", buffering=0) as file, contextlib.suppress(OSError):
        for offset in range(0, status.st_size, _HOLE_BYTES):
            if all(
                os.pread(file.fileno(), count, offset) == bytes(count)
                for count in (_PAGE_BYTES, _HOLE_BYTES)
            ):
                libc.punch_hole(file.fileno(), offset, _HOLE_BYTES)
    # Like any write, that clears capabilities and setuid bits.
    for name in attributes.keys() - _attribute_names(path):
        os.setxattr(path, name, attributes[name])
    os.chmod(path, stat.S_IMODE(status.st_mode))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
