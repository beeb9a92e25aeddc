"""Check whether files exist. Unlike `Path.exists` and its relatives, these raise OSError if they cannot tell."""

import errno
import os
import stat
from pathlib import Path


def exists(path: Path | str) -> bool:
    """Whether anything is at the path, following links."""
    return _mode(path) != 0


def is_dir(path: Path | str) -> bool:
    """Whether the path leads to a directory."""
    return stat.S_ISDIR(_mode(path))


def is_file(path: Path | str) -> bool:
    """Whether the path leads to a regular file."""
    return stat.S_ISREG(_mode(path))


def _mode(path: Path | str) -> int:
    try:
        return os.stat(path).st_mode
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return 0
        raise
