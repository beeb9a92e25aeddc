"""Copy file contents without filling holes or the disk. Functions block and raise OSError."""

import contextlib
import errno
import fcntl
import hashlib
import os
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.mapping import MappedCopy

RESERVE = 0.10
"""The share of a disk that copies leave free. By default, a node stops accepting allocations with 5% left."""
STAGING_RESERVE = 0.06
"""The same for staged files, so that a node with its fill of replicas can still capture its own volumes."""
_FICLONE = 0x40049409
# Two blocks fit in the CPU's cache, and are below the size at which malloc maps new memory.
_BLOCK_BYTES = 64 << 10
_STEP_BYTES = 8 << 20


def has_space(path: Path, size_bytes: int = 0, reserve: float = RESERVE) -> bool:
    """Whether `reserve` of the disk's blocks and inodes would still be free after a write."""
    disk = os.statvfs(path)
    usable = disk.f_blocks - disk.f_bfree + disk.f_bavail
    has_inodes = disk.f_favail >= disk.f_files * reserve
    return has_inodes and (disk.f_bavail - usable * reserve) * disk.f_frsize >= size_bytes


def require_space(path: Path, size_bytes: int = 0, reserve: float = RESERVE) -> None:
    """Raise CopyError unless `has_space`."""
    if not has_space(path, size_bytes, reserve):
        raise CopyError(
            f"copying another {(size_bytes >> 20) + 1} MiB to {path} would leave less than {reserve:.0%} "
            "of its disk free; free some space or enlarge the disk",
            "space",
        )


@contextlib.contextmanager
def opened(path: Path | str | bytes, flags: int, dir_fd: int | None = None) -> Iterator[int]:
    """Open a file without following a final symlink."""
    fd = os.open(path, flags | os.O_NOFOLLOW, 0o600, dir_fd=dir_fd)
    try:
        yield fd
    finally:
        os.close(fd)


def has_reflinks(directory: Path) -> bool:
    """Whether copies within this file system share their blocks."""
    with (
        tempfile.TemporaryFile(dir=directory) as source,
        tempfile.TemporaryFile(dir=directory) as target,
    ):
        return _clone(source.fileno(), target.fileno())


def copy_contents(
    source: int,
    target: int,
    check: Callable[[], None],
    mapped: MappedCopy | None = None,
    threads: int = 1,
) -> None:
    """Make `target` equal to `source`, writing only the blocks that differ. `check` can abort by raising.

    mapped and threads speed up the comparison with an existing copy.
    """
    check()
    size, is_new = os.fstat(source).st_size, not os.fstat(target).st_size
    os.ftruncate(target, size)
    if _clone(source, target):
        return
    position, steps = 0, []
    # The target's extents cover any holes that were punched in the source since the last copy.
    for start, end in sorted([*_extents(source, size), *_extents(target, size)]):
        for offset in range(max(start, position), end, _STEP_BYTES):
            position = min(offset + _STEP_BYTES, end)
            steps.append((offset, position))

    def copy(step: tuple[int, int]) -> None:
        for part in mapped.differences(*step) if mapped else [step]:
            (_copy_range if is_new else _update_range)(source, target, *part)
        check()

    if is_new or threads == 1 or size <= _STEP_BYTES:
        for step in steps:
            copy(step)
    else:
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(copy, steps))


def map_copy(stack: contextlib.ExitStack, source: int, target: int) -> MappedCopy | None:
    """Prepare a fast update of a copy, unless it is a reflink, which needs no comparison."""
    if _clone(source, target) or not (size := os.fstat(target).st_size):
        return None
    mapped = MappedCopy(stack, source, target, size)
    mapped.load(_extents(target, size))
    return mapped


def content_digest(fd: int) -> str:
    """Return a digest that does not depend on which zeros are holes."""
    digest, position = hashlib.sha256(), 0
    for start, end in _extents(fd, os.fstat(fd).st_size):
        for offset in range(max(start - start % _BLOCK_BYTES, position), end, _BLOCK_BYTES):
            position = offset + _BLOCK_BYTES
            if (block := os.pread(fd, _BLOCK_BYTES, offset)) != bytes(len(block)):
                digest.update(offset.to_bytes(8) + block)
    return digest.hexdigest()


def _clone(source: int, target: int) -> bool:
    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:
        return False
    return True


def _extents(fd: int, size: int) -> Iterator[tuple[int, int]]:
    end = 0
    try:
        while end < size:
            start = os.lseek(fd, end, os.SEEK_DATA)
            end = os.lseek(fd, start, os.SEEK_HOLE)
            yield start, min(end, size)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise


def _copy_range(source: int, target: int, offset: int, end: int) -> None:
    os.lseek(target, offset, os.SEEK_SET)
    while offset < end and (count := os.sendfile(target, source, offset, end - offset)):
        offset += count


def _update_range(source: int, target: int, start: int, end: int) -> None:
    for offset in range(start, end, _BLOCK_BYTES):
        count = min(_BLOCK_BYTES, end - offset)
        block = os.pread(source, count, offset)
        is_changed = block != os.pread(target, count, offset)
        if is_changed and os.pwrite(target, block, offset) != len(block):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
