"""Create, read and remove directories whose contents a task controls. All functions block."""

import contextlib
import errno
import os
import shutil
import stat
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from nomadpy.runtime.descriptors import open_fd

_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


class OutsideError(OSError):
    """A path, or a symlink in it, escapes its root directory."""


@contextlib.contextmanager
def pinned_file(path: str, root: str) -> Iterator[str]:
    """Return a path that keeps referring to the regular file at `path`, even if a task replaces it.

    Symlinks are followed as long as they resolve under `root`. Raises OutsideError, or OSError if the file is
    missing or not a regular file, since opening a named pipe would block.
    """
    below = os.path.join(os.path.realpath(root), "")
    outside = OutsideError(errno.EACCES, f"the path is outside {root}", path)
    # Check before opening, so that the error does not reveal which files exist on the host.
    if not os.path.realpath(path).startswith(below):
        raise outside
    with open_fd(path, os.O_PATH) as descriptor:
        pinned = f"/proc/self/fd/{descriptor}"
        if not os.readlink(pinned).startswith(below):
            raise outside
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "not a regular file", path)
        yield pinned


def open_below(top: Path, names: Sequence[str], owner: tuple[int, int] | None = None) -> int:
    """Open a directory below `top` without following symlinks; the caller closes it. Raises OSError.

    Missing directories are created with mode 0755 regardless of the umask, because the task may run as any user.
    """
    dir_fd = os.open(top, _DIRECTORY_FLAGS)
    try:
        for name in names:
            is_new = _create_directory(name, dir_fd)
            parent, dir_fd = dir_fd, os.open(name, _DIRECTORY_FLAGS, dir_fd=dir_fd)
            os.close(parent)
            if is_new:
                os.fchmod(dir_fd, 0o755)
                if owner is not None:
                    os.fchown(dir_fd, *owner)
    except BaseException:
        os.close(dir_fd)
        raise
    return dir_fd


def _create_directory(name: str, dir_fd: int) -> bool:
    try:
        os.mkdir(name, 0o700, dir_fd=dir_fd)
    except FileExistsError:
        return False
    return True


def remove_tree(root: Path) -> None:
    """Remove a directory of any depth. Raises OSError."""
    try:
        shutil.rmtree(root, onerror=_retry_unprotected)
    except (RecursionError, OSError) as cause:
        if isinstance(cause, OSError) and cause.errno != errno.EMFILE:
            raise
        # shutil needs a call and a descriptor for each level, and rm does not.
        done = subprocess.run(["/bin/rm", "-rf", "--", root], capture_output=True, check=False)
        if done.returncode:
            raise OSError(done.stderr[-300:].decode(errors="replace").strip()) from None


def _retry_unprotected(_function: object, path: str, error: object) -> None:
    """Restore the write permission that a task may have removed from its directories, and retry."""
    if not isinstance(error, tuple):
        raise TypeError(error)
    cause = error[1]
    if isinstance(cause, FileNotFoundError):
        return
    if not isinstance(cause, PermissionError):
        raise cause
    parent = os.path.dirname(path)
    os.chmod(parent, 0o700)
    if os.path.isdir(path) and not os.path.islink(path):
        os.chmod(path, 0o700)
        shutil.rmtree(path)
    else:
        os.unlink(path)
