"""The input and output directories of an allocation. Tasks control them, so no link is followed. All functions block."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from nomadpy.agent.alloc_dir.safe_directories import open_below, remove_tree
from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.drivers.supervisor.process import boot_id
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.jobs.run_files import MAX_BYTES, MAX_FILES, name_problem
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import InvalidRequestError

INPUTS = f"{SHARED}/run-inputs"
OUTPUTS = f"{SHARED}/run-outputs"
STARTED = f"{STATE_DIR}/run-started"
INPUTS_WRITTEN = f"{STATE_DIR}/run-inputs-written"
_MAX_DIRECTORIES = 10_000
_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def create(root: Path) -> None:
    """Create both directories in the allocation directory `root`. Raises OSError."""
    for directory in (INPUTS, OUTPUTS):
        descriptor = open_below(root, directory.split("/"))
        try:
            os.fchmod(descriptor, 0o777)
        finally:
            os.close(descriptor)


def mark(root: Path, marker: str) -> None:
    """Set STARTED or INPUTS_WRITTEN until the next boot, after which unsynced files may be damaged. Raises OSError."""
    (root / STATE_DIR).mkdir(mode=0o700, exist_ok=True)
    (root / marker).write_text(boot_id())


def is_marked(root: Path, marker: str) -> bool:
    """Whether `mark` was called since the host booted. Raises OSError."""
    return (root / marker).exists() and (root / marker).read_bytes() == boot_id().encode()


def predates_boot(root: Path) -> bool:
    """Whether the host has restarted since the allocation's last task started. Raises OSError."""
    return (root / STARTED).exists() and not is_marked(root, STARTED)


def remove(root: Path, directory: str) -> None:
    """Remove INPUTS or OUTPUTS while no task is running. Raises OSError."""
    path = root / directory
    if path.is_dir() and not path.is_symlink():
        remove_tree(path)
    else:
        path.unlink(missing_ok=True)


def create_input(root: Path, name: str) -> BinaryIO:
    """Create or replace an input. Raises OSError."""
    if problem := name_problem(name):
        raise OSError(errno.EINVAL, problem, name)
    *parents, leaf = f"{INPUTS}/{name}".split("/")
    dir_fd = open_below(root, parents)
    try:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(leaf, dir_fd=dir_fd)
        descriptor = os.open(leaf, os.O_WRONLY | os.O_CREAT | os.O_EXCL, dir_fd=dir_fd)
    finally:
        os.close(dir_fd)
    os.fchmod(descriptor, 0o644)
    return os.fdopen(descriptor, "wb")


def open_regular(root: Path, relative: str) -> BinaryIO:
    """Open a regular file below `root`. Raises OSError."""
    directory, _, leaf = relative.rpartition("/")
    # Opening a device or a named pipe has effects, so its type is checked first.
    with (
        _opened(root, directory) as dir_fd,
        open_fd(leaf, os.O_PATH | os.O_NOFOLLOW, dir_fd=dir_fd) as pinned,
    ):
        if not stat.S_ISREG(os.fstat(pinned).st_mode):
            raise OSError(errno.EINVAL, "not a regular file", relative)
        return open(f"/proc/self/fd/{pinned}", "rb")


def list_outputs(root: Path, max_files: int) -> dict[str, int]:
    """Return the size of each output by name, sorted. Raises InvalidRequestError or OSError."""
    if not os.path.lexists(root / OUTPUTS):
        return {}
    sizes = {}
    prefixes = [""]
    for prefix in prefixes:
        with _opened(root, f"{OUTPUTS}/{prefix}") as dir_fd, os.scandir(dir_fd) as entries:
            for entry in entries:
                name = prefix + entry.name
                if problem := name_problem(name):
                    raise InvalidRequestError(f"invalid name {name!r}: {problem}")
                if entry.is_dir(follow_symlinks=False):
                    prefixes.append(f"{name}/")
                elif entry.is_file(follow_symlinks=False):
                    sizes[name] = entry.stat(follow_symlinks=False).st_size
                else:
                    raise InvalidRequestError(
                        f"{name!r} is a link or a special file; write a regular file instead"
                    )
                _check_counts(len(sizes), len(prefixes) - 1, max_files)
    if sum(sizes.values()) > MAX_BYTES:
        raise InvalidRequestError(
            f"they exceed the limit of {MAX_BYTES >> 30} GiB; write large results to a volume"
        )
    return dict(sorted(sizes.items()))


def _check_counts(files: int, directories: int, max_files: int) -> None:
    if files > max_files:
        cause = (
            ", which is the limit for a job with this many instances"
            if max_files < MAX_FILES
            else ""
        )
        raise InvalidRequestError(
            f"there are more than {max_files} files{cause}; put them in an archive"
        )
    if directories > _MAX_DIRECTORIES:
        raise InvalidRequestError(
            f"there are more than {_MAX_DIRECTORIES} directories; put them in an archive"
        )


@contextlib.contextmanager
def _opened(root: Path, directory: str) -> Iterator[int]:
    with contextlib.ExitStack() as stack:
        dir_fd = stack.enter_context(open_fd(root, _DIRECTORY_FLAGS))
        for name in directory.strip("/").split("/"):
            dir_fd = stack.enter_context(open_fd(name, _DIRECTORY_FLAGS, dir_fd=dir_fd))
        yield dir_fd
