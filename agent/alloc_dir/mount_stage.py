"""Prepare the sources of a task's mounts where no task can change them.

A container runtime resolves the path of a source some time after the agent has checked it, and a running task can put a
symlink there in between. So the agent opens the source without following symlinks, bind-mounts that descriptor into
the task's stage, and hands the runtime the path in the stage.

The stage is a tmpfs in the agent's part of the allocation directory. Its path follows from the task's, so any later agent
process can release it. Everything here blocks and raises OSError.
"""

import contextlib
import errno
import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from nomadpy.agent.alloc_dir import mounts
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime import libc, logs
from nomadpy.runtime.descriptors import open_fd

log = logs.get(__name__)

NETWORK_HELPER = "-network"
"""The purpose of the stage for the program in docker/join.py."""
_SUFFIX = ".mounts"
_TMPFS = "mode=0700,size=16m,nr_inodes=65536"


class MountStage:
    """The stage of one task. Nothing is mounted until it is needed."""

    def __init__(self, task_dir: str, purpose: str = "") -> None:
        """purpose: names an additional stage of the task."""
        root, task = os.path.split(os.path.normpath(task_dir))
        self.path = os.path.join(root, STATE_DIR, f"{task}{_SUFFIX}{purpose}")
        self._count = 0

    def new_path(self) -> str:
        """Return an unused path in the stage. Raises PermissionError if the agent cannot mount."""
        if not self._count:
            self.release()
            os.makedirs(os.path.dirname(self.path), mode=0o700, exist_ok=True)
            os.mkdir(self.path, 0o700)
            libc.mount("tmpfs", self.path, "tmpfs", options=_TMPFS)
        self._count += 1
        return os.path.join(self.path, str(self._count))

    def pin(self, source: str, *, hide: Sequence[str] = (), recursive: bool = True) -> str:
        """Bind-mount a path that has no symlinks, and return where. hide: relative paths that appear empty there."""
        with opened_exactly(source) as descriptor:
            is_directory = stat.S_ISDIR(os.fstat(descriptor).st_mode)
            pinned = self._mount_point(is_directory=is_directory)
            flags = libc.MS_BIND | (libc.MS_REC if recursive else 0)
            if not hide:
                libc.mount(mounts.path_of(descriptor), pinned, flags=flags)
                return pinned
            with self._draft(descriptor, pinned) as draft:
                for relative in hide:
                    _cover(os.path.join(draft, relative))
            return pinned

    def pin_with_fixed(self, source: str, names: Sequence[str]) -> str:
        """Like `pin`, but a container cannot rename or remove these subdirectories, since they are mount points."""
        with opened_exactly(source) as descriptor:
            pinned = self._mount_point(is_directory=True)
            with self._draft(descriptor, pinned) as draft:
                for name in names:
                    with opened_exactly(os.path.join(draft, name), create=True) as below:
                        path = mounts.path_of(below)
                        libc.mount(path, path, flags=libc.MS_BIND | libc.MS_REC)
            return pinned

    def release(self) -> None:
        """Unmount and remove the stage, whichever agent process created it. Containers keep their mounts."""
        self._count = 0
        _release(self.path)

    def try_release(self) -> None:
        """Like `release`, but only log a failure, which must not hide the result of a start. Removing the task retries."""
        try:
            self.release()
        except OSError as error:
            log.warning("failed to unmount staged mounts", path=self.path, error=str(error))

    def unpin(self, pinned: str) -> None:
        """Unmount one pin, leaving an empty mount point."""
        is_directory = os.path.isdir(pinned)
        mounts.unmount_binds(pinned)
        mounts.remove_mount_point(pinned)
        _create(pinned, is_directory=is_directory)

    def _mount_point(self, *, is_directory: bool) -> str:
        path = self.new_path()
        _create(path, is_directory=is_directory)
        return path

    @contextlib.contextmanager
    def _draft(self, source: int, pinned: str) -> Iterator[str]:
        """Yield a copy of the source whose new mounts do not propagate to the host, then bind it to `pinned`."""
        private = self._mount_point(is_directory=True)
        libc.mount("tmpfs", private, "tmpfs", options=_TMPFS)
        libc.mount("none", private, flags=libc.MS_PRIVATE)
        draft = os.path.join(os.path.realpath(private), "draft")
        os.mkdir(draft)
        libc.mount(mounts.path_of(source), draft, flags=libc.MS_BIND | libc.MS_REC)
        libc.mount("none", draft, flags=libc.MS_SLAVE | libc.MS_REC)
        yield draft
        libc.mount(draft, pinned, flags=libc.MS_BIND | libc.MS_REC)
        mounts.unmount_binds(private)


def release_stages(alloc_root: Path) -> None:
    """Release the stages of all tasks of an allocation. Removing its directory first would delete through them."""
    for path in (alloc_root / STATE_DIR).glob(f"*{_SUFFIX}*"):
        if path.name.removesuffix(NETWORK_HELPER).endswith(_SUFFIX):
            _release(str(path))


@contextlib.contextmanager
def opened_exactly(path: str, *, create: bool = False, mode: int = 0o755) -> Iterator[int]:
    """Yield an O_PATH descriptor for an absolute path, failing at any symlink.

    create: missing parts become directories with this mode.
    """
    descriptor = os.open("/", os.O_PATH)
    try:
        for name in filter(None, path.split("/")):
            if create:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(name, 0o755, dir_fd=descriptor)
                    _set_mode(name, descriptor, mode)
            parent = descriptor
            descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
            os.close(parent)
            if stat.S_ISLNK(os.fstat(descriptor).st_mode):
                raise OSError(errno.ELOOP, f"{name!r} was replaced by a symlink", path)
        yield descriptor
    finally:
        os.close(descriptor)


def _set_mode(name: str, parent: int, mode: int) -> None:
    """Set the mode whatever the agent's umask is."""
    with open_fd(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent) as directory:
        os.fchmod(directory, mode)


def _create(path: str, *, is_directory: bool) -> None:
    if is_directory:
        os.mkdir(path)
    else:
        Path(path).touch()


def _cover(path: str) -> None:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), opened_exactly(path) as fd:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            libc.mount("tmpfs", mounts.path_of(fd), "tmpfs", libc.MS_RDONLY, "mode=0755")
        else:
            libc.mount(os.devnull, mounts.path_of(fd), flags=libc.MS_BIND)


def _release(path: str) -> None:
    while os.path.ismount(path):
        mounts.unmount_binds(path)
    try:
        mounts.remove_mount_point(path)
    except OSError as error:
        below = os.path.realpath(path) + "/"
        has_mounts = any(point.startswith(below) for point in mounts.mount_points())
        if error.errno != errno.ENOTEMPTY or has_mounts:
            raise
        _set_aside(path)


def _set_aside(path: str) -> None:
    """Move away the files that a copy of the data directory has in place of the mounts. They go with the allocation."""
    directory, name = os.path.split(path)
    aside = tempfile.mkdtemp(prefix=f"{name}-copy-", dir=directory)
    os.rename(path, aside)
    log.warning("moved aside a copy of staged mounts", path=aside)
