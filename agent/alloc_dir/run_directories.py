"""The input and output directories of an allocation. Tasks control them, so no link is followed. All functions block."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from nomadpy.agent.alloc_dir.output_selection import Selection, Tree, select
from nomadpy.agent.alloc_dir.safe_directories import open_below, remove_tree
from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.drivers.supervisor.process import boot_id
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.jobs.run_files import name_problem
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.files.presence import exists

INPUTS = f"{SHARED}/run-inputs"
OUTPUTS = f"{SHARED}/run-outputs"
STARTED = f"{STATE_DIR}/run-started"
INPUTS_WRITTEN = f"{STATE_DIR}/run-inputs-written"
_DISCARDED = f"{STATE_DIR}/run-outputs-discarded"
_OUTPUTS_PENDING = f"{STATE_DIR}/run-outputs-pending"
_MAX_DIRECTORIES = 10_000
_MAX_ENTRIES = 100_000
_UNREADABLE = "the agent has no permission to read it"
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
    return exists(root / marker) and (root / marker).read_bytes() == boot_id().encode()


def predates_boot(root: Path) -> bool:
    """Whether the host has restarted since the allocation's last task started. Raises OSError."""
    return exists(root / STARTED) and not is_marked(root, STARTED)


def note_start(root: Path) -> None:
    """Record that a task is starting, and may write outputs. Raises OSError."""
    (root / STATE_DIR).mkdir(mode=0o700, exist_ok=True)
    (root / _OUTPUTS_PENDING).touch()
    mark(root, STARTED)


def note_no_outputs(root: Path) -> None:
    """Record that the tasks have exited without outputs. Losing this in a power cut is safe, so it is not synced."""
    with contextlib.suppress(OSError):
        (root / _OUTPUTS_PENDING).unlink()


def may_have_outputs(root: Path) -> bool:
    """Whether `note_start` was called after the last `note_no_outputs`. Raises OSError."""
    return exists(root / _OUTPUTS_PENDING)


def remove(root: Path, directory: str) -> None:
    """Remove INPUTS or OUTPUTS while no task is running. Raises OSError."""
    path = root / directory
    if path.is_dir() and not path.is_symlink():
        remove_tree(path)
    else:
        path.unlink(missing_ok=True)


def discard_outputs(root: Path) -> None:
    """Remove outputs that could not be stored. The marker is empty, so that it fits on a full disk. Raises OSError."""
    (root / STATE_DIR).mkdir(mode=0o700, exist_ok=True)
    (root / _DISCARDED).touch()
    remove(root, OUTPUTS)


def has_discarded_outputs(root: Path) -> bool:
    """Whether `discard_outputs` was called. Raises OSError."""
    return exists(root / _DISCARDED)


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


def select_outputs(root: Path, max_files: int) -> Selection:
    """Return the outputs that can be kept, and what is left out. Raises OSError."""
    tree = Tree()
    if os.path.lexists(root / OUTPUTS):
        _scan(root, tree)
    return select(tree, max_files, own_paths=(str(root / OUTPUTS), f"/{OUTPUTS}"))


def _scan(root: Path, tree: Tree) -> None:
    """List the output directory breadth first, up to the limits on directories and entries."""
    if not stat.S_ISDIR((root / OUTPUTS).lstat().st_mode):
        tree.omissions.add(".", "$NOMAD_OUTPUT_DIR was replaced; write files into it instead")
        return
    tree.directories.add("")
    prefixes = [""]
    count = 0
    for prefix in prefixes:
        try:
            with _opened(root, f"{OUTPUTS}/{prefix}") as dir_fd, os.scandir(dir_fd) as entries:
                for entry in entries:
                    count += 1
                    if count > _MAX_ENTRIES:
                        cause = f"only the first {_MAX_ENTRIES} entries were examined; put them in an archive"
                        tree.omissions.add(f"{prefix}*", cause)
                        return
                    name = prefix + entry.name
                    _add_entry(tree, name, entry, dir_fd)
                    if name in tree.directories:
                        prefixes.append(f"{name}/")
        except PermissionError:
            tree.omissions.add(prefix or ".", _UNREADABLE)


def _add_entry(tree: Tree, name: str, entry: os.DirEntry[str], dir_fd: int) -> None:
    if problem := name_problem(name):
        tree.omissions.add(name, f"the name is invalid, because {problem}")
    elif entry.is_symlink():
        tree.links[name] = os.readlink(entry.name, dir_fd=dir_fd)
    elif entry.is_dir(follow_symlinks=False):
        if len(tree.directories) > _MAX_DIRECTORIES:
            cause = f"there are more than {_MAX_DIRECTORIES} directories; put them in an archive"
            tree.omissions.add(name, cause)
        else:
            tree.directories.add(name)
    elif not entry.is_file(follow_symlinks=False):
        tree.omissions.add(name, "a special file has no contents to store", loses_data=False)
    elif os.access(entry.name, os.R_OK, dir_fd=dir_fd):
        tree.sizes[name] = entry.stat(follow_symlinks=False).st_size
    else:
        tree.omissions.add(name, _UNREADABLE)


@contextlib.contextmanager
def _opened(root: Path, directory: str) -> Iterator[int]:
    with contextlib.ExitStack() as stack:
        dir_fd = stack.enter_context(open_fd(root, _DIRECTORY_FLAGS))
        for name in directory.strip("/").split("/"):
            dir_fd = stack.enter_context(open_fd(name, _DIRECTORY_FLAGS, dir_fd=dir_fd))
        yield dir_fd
