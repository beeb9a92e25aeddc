"""Describe an allocation's logs, and read the files of one that is still on the node.

Tasks can write to the log directory, so nothing here follows a link or opens a special file. No descriptor stays open
between reads, so readers can neither exhaust the agent's descriptors nor pin deleted files. All methods block.
"""

import errno
import itertools
import os
import re
import stat
from collections.abc import Callable
from typing import Protocol

import msgspec

from nomadpy.agent.drivers.supervisor import time_index
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime.descriptors import open_fd

KINDS = ("stdout", "stderr")
MAX_DIRECTORY_ENTRIES = 20_000

_NUMBER = re.compile(r"0|[1-9][0-9]{0,11}")
_SAFE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class Source(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The allocation that logs come from. It is stored with retained logs, because the job may be purged.

    added_ns: when the node received it. After a snapshot restore, a node can run the same allocation again.
    """

    alloc_id: str
    added_ns: int
    namespace: str
    job_id: str
    parent_id: str = ""
    group: str
    tasks: tuple[str, ...]
    create_index: int = 0

    @property
    def key(self) -> str:
        """Identifies this run of the allocation on the node."""
        return f"{self.alloc_id}-{self.added_ns}"


class Stream(msgspec.Struct, frozen=True, gc=False):
    """The stdout or stderr of one task."""

    source: Source
    task: str
    kind: str

    @property
    def name(self) -> str:
        """The name of its log files, without the number."""
        return f"{self.task}.{self.kind}"


def streams_of(source: Source) -> list[Stream]:
    """Return every stream of an allocation."""
    return [Stream(source, task, kind) for task in source.tasks for kind in KINDS]


class Segment(Protocol):
    """One log file and its time index. Reads only move forward, and raise OSError."""

    start: int
    """The offset of the first byte that is available."""
    size: int
    modified_ns: int
    """`size` and `modified_ns` are as of the last read."""

    def read(self, offset: int, count: int) -> bytes:
        """Return up to `count` bytes. Raises FileNotFoundError if the file is gone, and ReplacedError."""
        ...

    def read_marks(self, count: int) -> bytes:
        """Return the next bytes of the time index, or b"" if there are none yet."""
        ...


class LogFiles(Protocol):
    """The log files of one allocation. Methods raise OSError."""

    def numbers(self, name: str) -> list[int]:
        """Return the numbers of a stream's files in ascending order."""
        ...

    def open(self, name: str, number: int) -> Segment:
        """Open one file."""
        ...

    def looks_idle(self, name: str, number: int, size: int) -> bool:
        """Cheaply check that a file still has this size and no successor. False if unsure."""
        ...


class ReplacedError(OSError):
    """The log file was truncated or replaced, so offsets in it no longer apply."""


class DirectoryFiles:
    """The LogFiles in an allocation directory."""

    def __init__(self, alloc_root: str) -> None:
        self._root = alloc_root

    def numbers(self, name: str) -> list[int]:
        """See LogFiles."""
        try:
            directory = self._open_directory()
        except FileNotFoundError:
            return []
        prefix = f"{name}."
        try:
            with os.scandir(directory) as entries:
                return sorted(
                    int(entry.name[len(prefix) :])
                    for entry in itertools.islice(entries, MAX_DIRECTORY_ENTRIES)
                    if entry.name.startswith(prefix) and _NUMBER.fullmatch(entry.name, len(prefix))
                )
        finally:
            os.close(directory)

    def open(self, name: str, number: int) -> Segment:
        """See LogFiles."""
        file = f"{name}.{number}"
        index = os.path.join(self._root, STATE_DIR, time_index.DIRECTORY, file)
        return _DirectorySegment(lambda: self._open_file(file), index)

    def looks_idle(self, name: str, number: int, size: int) -> bool:
        """See LogFiles."""
        try:
            directory = self._open_directory()
        except OSError:
            return False
        try:
            facts = os.stat(f"{name}.{number}", dir_fd=directory, follow_symlinks=False)
            following = f"{name}.{number + 1}"
            return facts.st_size == size and not os.access(
                following, os.F_OK, dir_fd=directory, follow_symlinks=False
            )
        except OSError:
            return False
        finally:
            os.close(directory)

    def _open_directory(self) -> int:
        with open_fd(f"{self._root}/alloc", _SAFE | os.O_DIRECTORY) as shared:
            return os.open("logs", _SAFE | os.O_DIRECTORY, dir_fd=shared)

    def _open_file(self, file: str) -> int:
        directory = self._open_directory()
        try:
            # Opening a device can have side effects, so check both before and after.
            _require_plain(os.stat(file, dir_fd=directory, follow_symlinks=False))
            fd = os.open(file, _SAFE, dir_fd=directory)
        finally:
            os.close(directory)
        try:
            _require_plain(os.fstat(fd))
        except OSError:
            os.close(fd)
            raise
        return fd


def _require_plain(status: os.stat_result) -> None:
    if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
        raise OSError(errno.EINVAL, "it is a link or a special file")


class _DirectorySegment:
    def __init__(self, open_file: Callable[[], int], index_path: str) -> None:
        self._open_file = open_file
        self._index_path = index_path
        self._index_offset = 0
        self._inode = 0
        self.start = self.size = self.modified_ns = 0
        self.read(0, 0)

    def read(self, offset: int, count: int) -> bytes:
        fd = self._open_file()
        try:
            data = os.pread(fd, count, offset)
            facts = os.fstat(fd)
        finally:
            os.close(fd)
        if facts.st_size < offset or self._inode not in (0, facts.st_ino):
            raise ReplacedError
        self._inode, self.size = facts.st_ino, facts.st_size
        # A task can set its file's modification time, but not its change time.
        self.modified_ns = max(min(facts.st_mtime_ns, facts.st_ctime_ns), 0)
        return data

    def read_marks(self, count: int) -> bytes:
        try:
            data = read_at(self._index_path, self._index_offset, count)
        except FileNotFoundError:
            return b""
        data = data[: len(data) - len(data) % time_index.MARK_BYTES]
        self._index_offset += len(data)
        return data


def read_at(path: str, offset: int, count: int) -> bytes:
    """Read part of a file that only the agent can write. Raises OSError."""
    with open_fd(path, _SAFE) as fd:
        return os.pread(fd, count, offset)
