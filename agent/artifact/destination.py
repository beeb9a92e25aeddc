"""Move a downloaded artifact to its destination in the allocation directory.

Other tasks in the allocation may already be running and can create symlinks anywhere. Each directory on the path is
therefore opened without following symlinks, and all operations are relative to those file descriptors.
"""

import contextlib
import os
import posixpath
import shutil
import stat
from pathlib import Path

from nomadpy.agent.alloc_dir.safe_directories import open_below
from nomadpy.agent.artifact.settings import ArtifactError
from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.runtime.descriptors import open_fd

_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def destination(text: str, paths: TaskPaths) -> tuple[Path, list[str]]:
    """Split a destination into its base (the task or shared directory) and the path components under it.

    text: relative to the task directory, or a host path inside one of the two. Raises ArtifactError for any other
    path.
    """
    known = f"{text}/".startswith((f"{paths.task}/", f"{paths.alloc}/"))
    path = posixpath.normpath(text if known else posixpath.join(paths.task, text.lstrip("/")))
    for top in (paths.task, paths.alloc):
        if "\0" not in path and (path == top or path.startswith(f"{top}/")):
            return Path(top), [part for part in path[len(top) :].split("/") if part]
    raise ArtifactError(f"destination {text!r} is outside the task directory")


def put(source: Path, top: Path, names: list[str], owner: tuple[int, int] | None) -> None:
    """Move a file into place, or merge a directory's contents into the destination. Blocks. Raises ArtifactError.

    owner: the new owner of everything moved; None keeps the current one.
    """
    try:
        if owner is not None:
            _chown_tree(source, owner)
        if source.is_dir():
            dir_fd = open_below(top, names, owner)
            try:
                _merge(source, dir_fd)
            finally:
                os.close(dir_fd)
        elif not names:
            raise ArtifactError(
                "the destination is the task directory itself: a single file needs a file name"
            )
        else:
            dir_fd = open_below(top, names[:-1], owner)
            try:
                _move(source, names[-1], dir_fd)
            finally:
                os.close(dir_fd)
    except OSError as cause:
        raise ArtifactError(f"cannot move it to its destination: {cause}") from cause


def _merge(source: Path, dir_fd: int) -> None:
    for entry in sorted(source.iterdir()):
        if entry.is_dir() and not entry.is_symlink() and _is_directory(entry.name, dir_fd):
            with open_fd(entry.name, _DIRECTORY_FLAGS, dir_fd=dir_fd) as below:
                _merge(entry, below)
        else:
            _move(entry, entry.name, dir_fd)


def _is_directory(name: str, dir_fd: int) -> bool:
    try:
        return stat.S_ISDIR(os.stat(name, dir_fd=dir_fd, follow_symlinks=False).st_mode)
    except FileNotFoundError:
        return False


def _move(source: Path, name: str, dir_fd: int) -> None:
    """Rename, or copy if the target is on another file system, such as the secrets tmpfs."""
    if _is_directory(name, dir_fd) and not source.is_dir():
        raise ArtifactError(f"{name!r} already exists and is a directory")
    try:
        os.rename(source, name, dst_dir_fd=dir_fd)
    except OSError as cause:
        if not isinstance(cause, NotADirectoryError) and cause.errno != 18:
            raise
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=dir_fd)
        _copy(source, name, dir_fd)


def _copy(source: Path, name: str, dir_fd: int) -> None:
    if source.is_symlink():
        os.symlink(os.readlink(source), name, dir_fd=dir_fd)
        return
    facts = source.stat()
    if source.is_dir():
        os.mkdir(name, stat.S_IMODE(facts.st_mode), dir_fd=dir_fd)
        with open_fd(name, _DIRECTORY_FLAGS, dir_fd=dir_fd) as below:
            for entry in source.iterdir():
                _copy(entry, entry.name, below)
            os.fchown(below, facts.st_uid, facts.st_gid)
            os.fchmod(below, stat.S_IMODE(facts.st_mode))
        return
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
    with (
        source.open("rb") as read,
        os.fdopen(os.open(name, flags, 0o600, dir_fd=dir_fd), "wb") as written,
    ):
        shutil.copyfileobj(read, written)
        os.fchown(written.fileno(), facts.st_uid, facts.st_gid)
        os.fchmod(written.fileno(), stat.S_IMODE(facts.st_mode))


def _chown_tree(top: Path, owner: tuple[int, int]) -> None:
    os.chown(top, *owner, follow_symlinks=False)
    for directory, subdirs, files in os.walk(top):
        for name in (*subdirs, *files):
            os.chown(os.path.join(directory, name), *owner, follow_symlinks=False)
