"""Replace a volume's files with restored ones. Functions block and raise OSError.

A backup is restored into a staging directory inside the volume, so a failed download changes nothing. A marker file exists from
the first deletion until the last rename is on disk.
"""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

from nomadpy.runtime.atomic_file import sync_path

_STAGING, _MARKER = ".nomadpy-restore", ".nomadpy-restore-incomplete"


def clear_staging(volume: Path) -> Path:
    """Remove whatever has the staging directory's name, and return its path."""
    _remove(volume / _STAGING)
    return volume / _STAGING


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
    # This includes extended attributes, and so ACLs.
    shutil.copystat(restored, volume)
    clear_staging(volume)
    os.sync()
    _remove(marker)
    sync_path(volume)


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
