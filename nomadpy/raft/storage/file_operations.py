"""Raft's disk operations, each with an explicit durability guarantee. The simulator replaces them to inject power loss.

Contents are durable after `AppendFile.sync`, and names after `sync_directory`. Every method can raise OSError.
"""

import os
from typing import Protocol

from nomadpy.runtime.descriptors import open_fd


class AppendFile(Protocol):
    """A file open for appending."""

    @property
    def size(self) -> int:
        """Bytes in the file, unsynced ones included."""
        ...

    def write(self, data: bytes) -> None:
        """Append all of `data`."""
        ...

    def sync(self) -> None:
        """Make the contents durable. After an error their state is unknown, so stop instead of retrying."""
        ...

    def close(self) -> None:
        """Close the file without syncing it."""
        ...


class NoteFile(Protocol):
    """A small file that is overwritten in place, with no durability guarantee."""

    def write(self, data: bytes) -> None:
        """Overwrite the beginning of the file."""
        ...

    def close(self) -> None:
        """Release the handle."""
        ...


class Files(Protocol):
    """A file system."""

    def make_directory(self, path: str) -> None:
        """Durably create the directory and its parents, unless it exists."""
        ...

    def list(self, directory: str) -> list[str]:
        """Return the sorted filenames, or an empty list if the directory does not exist."""
        ...

    def size(self, path: str) -> int:
        """Return the size in bytes. Raises FileNotFoundError."""
        ...

    def read(self, path: str, offset: int = 0, limit: int = -1) -> bytes:
        """Read up to `limit` bytes from `offset`, or all if it is negative. Raises FileNotFoundError."""
        ...

    def append(self, path: str) -> AppendFile:
        """Open a file for appending, and create it if it is missing."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Rename a file, atomically replacing `target`."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        ...

    def truncate(self, path: str, size: int) -> None:
        """Truncate the file durably."""
        ...

    def write_again(self, path: str, offset: int, data: bytes) -> None:
        """Overwrite bytes with the same bytes, durably, for when it is not known whether they reached the disk."""
        ...

    def open_note(self, path: str) -> NoteFile:
        """Open a file for overwriting, and create it if it is missing."""
        ...

    def sync_directory(self, directory: str) -> None:
        """Make the names in the directory durable."""
        ...


def write_atomically(files: Files, path: str, data: bytes, *, fsync: bool) -> None:
    """Replace the file's contents so that a crash leaves the old or the new, never a mixture."""
    staged = path + ".tmp"
    files.remove(staged)
    file = files.append(staged)
    try:
        file.write(data)
        if fsync:
            file.sync()
    finally:
        file.close()
    files.rename(staged, path)
    if fsync:
        files.sync_directory(os.path.dirname(path))


class RealFiles:
    """The real file system. New files are readable only by their owner."""

    def make_directory(self, path: str) -> None:
        """Durably create the directory and its parents, unless it exists."""
        path = os.path.abspath(path)
        if os.path.isdir(path):
            return
        above = os.path.dirname(path)
        if not os.path.exists(above):
            self.make_directory(above)
        os.mkdir(path, mode=0o700)
        # Sync each parent, because losing a directory entry loses everything under it.
        self.sync_directory(above)

    def list(self, directory: str) -> list[str]:
        """Return the sorted filenames, or an empty list if the directory does not exist."""
        try:
            return sorted(os.listdir(directory))
        except FileNotFoundError:
            return []

    def size(self, path: str) -> int:
        """Return the size in bytes."""
        return os.stat(path).st_size

    def read(self, path: str, offset: int = 0, limit: int = -1) -> bytes:
        """Read up to `limit` bytes from `offset`."""
        with open(path, "rb") as file:
            if offset:
                file.seek(offset)
            return file.read(limit)

    def append(self, path: str) -> AppendFile:
        """Open a file for appending, and create it if it is missing."""
        return _RealAppendFile(path)

    def rename(self, source: str, target: str) -> None:
        os.replace(source, target)

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        try:
            os.unlink(path)
        except FileNotFoundError:
            return

    def truncate(self, path: str, size: int) -> None:
        """Truncate the file durably."""
        with open_fd(path, os.O_WRONLY | os.O_CLOEXEC) as descriptor:
            os.ftruncate(descriptor, size)
            os.fsync(descriptor)

    def write_again(self, path: str, offset: int, data: bytes) -> None:
        """Overwrite bytes with the same bytes, durably."""
        with open_fd(path, os.O_WRONLY | os.O_CLOEXEC) as descriptor:
            rest = memoryview(data)
            while rest:
                written = os.pwrite(descriptor, rest, offset)
                offset += written
                rest = rest[written:]
            os.fsync(descriptor)

    def open_note(self, path: str) -> NoteFile:
        """Open a file for overwriting, and create it if it is missing."""
        return _RealNoteFile(path)

    def sync_directory(self, directory: str) -> None:
        """Make the names in the directory durable."""
        with open_fd(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as descriptor:
            os.fsync(descriptor)


class _RealAppendFile:
    def __init__(self, path: str) -> None:
        flags = os.O_CREAT | os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC
        self._descriptor = os.open(path, flags, 0o600)
        self._size = os.fstat(self._descriptor).st_size
        self._closed = False

    @property
    def size(self) -> int:
        return self._size

    def write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            written = os.write(self._descriptor, rest)
            self._size += written
            rest = rest[written:]

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            os.close(self._descriptor)


class _RealNoteFile:
    def __init__(self, path: str) -> None:
        self._descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o600)

    def write(self, data: bytes) -> None:
        os.pwrite(self._descriptor, data, 0)

    def close(self) -> None:
        os.close(self._descriptor)
