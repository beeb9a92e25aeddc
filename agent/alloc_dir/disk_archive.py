"""Stream an ephemeral disk as a chunked archive, and extract it on another node.

Each chunk is at most CHUNK_BYTES, and its first byte is its type: E for an entry (msgpack), D for data of the last
entry, and Z for the end marker, with the SHA-256 of all earlier chunks. Directories, files and symlinks keep their
mode, owner and modification time. Symlinks are never followed or inspected. Sockets, pipes, devices, and the setuid
and setgid bits of files are dropped.

Chunks come from another machine and are untrusted: paths must stay under `alloc/data` or a task's `local`, symlinks
are never traversed, and bytes and entries are limited. The archive is extracted into a staging directory and moved
into place only if it is complete and its checksum matches.
"""

import contextlib
import hashlib
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.files.presence import is_dir

CHUNK_BYTES = 256 * 1024
MAX_ENTRIES = 1_000_000
ASIDE = ".migrating"

_ENTRY, _DATA, _END = b"E", b"D", b"Z"
_MAX_NAME = 4096


class ArchiveError(DefiniteError):
    """The disk could not be archived, or the received archive is incomplete or unsafe."""

    code = "disk-archive"


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """An archive entry. kind: d | f | l. path: relative to the allocation directory. target: for symlinks."""

    kind: str
    path: bytes
    mode: int
    uid: int
    gid: int
    mtime_ns: int
    size: int = 0
    target: bytes = b""


_decoder = msgspec.msgpack.Decoder(Entry)


def tops_of(tasks: Iterable[str]) -> list[str]:
    """The directories to migrate: the shared data directory and each task's own."""
    return ["alloc/data", *(f"{task}/local" for task in tasks)]


def pack(root: Path, tasks: Iterable[str]) -> Iterator[bytes]:
    """Yield the chunks of an allocation's disk. Blocks. Raises ArchiveError, including if a file changes while it is read."""
    total = hashlib.sha256()
    try:
        for chunk in _chunks(root, tops_of(tasks)):
            total.update(chunk)
            yield chunk
    except (OSError, RecursionError) as cause:
        raise ArchiveError(f"cannot read the ephemeral disk: {cause}") from cause
    yield _END + total.digest()


def is_end(chunk: bytes) -> bool:
    """Whether a chunk is the last one."""
    return chunk[:1] == _END


def _chunks(root: Path, tops: list[str]) -> Iterator[bytes]:
    for top in tops:
        base = root / top
        if base.is_symlink() or base.parent.is_symlink() or not is_dir(base):
            continue
        for directory, directories, files, handle in os.fwalk(base, follow_symlinks=False):
            relative = os.fsencode(os.path.relpath(directory, root))
            yield _entry("d", relative, os.fstat(handle))
            for name in sorted((*directories, *files)):
                status = os.lstat(name, dir_fd=handle)
                path = relative + b"/" + os.fsencode(name)
                if stat.S_ISLNK(status.st_mode):
                    target = os.fsencode(os.readlink(name, dir_fd=handle))
                    yield _entry("l", path, status, target=target)
                elif stat.S_ISREG(status.st_mode):
                    yield from _file_chunks(name, path, handle)


def _file_chunks(name: str, path: bytes, dir_fd: int) -> Iterator[bytes]:
    with open_fd(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=dir_fd) as file:
        status = os.fstat(file)
        yield _entry("f", path, status, size=status.st_size)
        remaining = status.st_size
        while remaining:
            data = os.read(file, min(remaining, CHUNK_BYTES - 1))
            if not data:
                raise ArchiveError(f"{os.fsdecode(path)} was truncated while being read")
            remaining -= len(data)
            yield _DATA + data


def _entry(
    kind: str, path: bytes, status: os.stat_result, *, size: int = 0, target: bytes = b""
) -> bytes:
    entry = Entry(
        kind,
        path,
        stat.S_IMODE(status.st_mode),
        status.st_uid,
        status.st_gid,
        status.st_mtime_ns,
        size,
        target,
    )
    return _ENTRY + msgspec.msgpack.encode(entry)


class Unpacker:
    """Extracts chunks in order. Methods block on disk I/O. Call `discard` after an error."""

    def __init__(self, root: Path, tasks: Iterable[str], *, most_bytes: int) -> None:
        """root: the new allocation's directory, created if needed. most_bytes: the total size limit. Raises ArchiveError."""
        self._root = root
        self._staging_dir = root / ASIDE
        self._top_dirs = [tuple(os.fsencode(top).split(b"/")) for top in tops_of(tasks)]
        self._max_bytes = most_bytes
        self._total = hashlib.sha256()
        self._directories: list[Entry] = []
        self._file_chunks: tuple[Entry, int] | None = None
        self._remaining_bytes = 0
        self._entries = 0
        self.bytes = 0
        self.complete = False
        try:
            self.discard()
            root.mkdir(mode=0o711, parents=True, exist_ok=True)
            self._staging_dir.mkdir(mode=0o700)
        except OSError as cause:
            raise ArchiveError(f"cannot create the staging directory: {cause}") from cause

    @property
    def is_empty(self) -> bool:
        """Whether nothing has been extracted, not even a directory."""
        return not self._entries

    def take(self, chunks: Iterable[bytes]) -> None:
        """Extract the next chunks. Raises ArchiveError, after which the extracted data must not be used."""
        try:
            for chunk in chunks:
                self._extract_chunk(chunk)
        except (OSError, OverflowError, ValueError) as cause:
            raise ArchiveError(f"cannot extract the ephemeral disk: {cause}") from cause

    def commit(self) -> None:
        """Move the extracted files into place, replacing existing ones. Raises ArchiveError if the archive is incomplete."""
        if not self.complete:
            raise ArchiveError("the archive is truncated")
        try:
            for entry in reversed(self._directories):
                self._finish_directory(entry)
            for top in self._top_dirs:
                source = self._staging_dir.joinpath(*map(os.fsdecode, top))
                target = self._root.joinpath(*map(os.fsdecode, top))
                if not is_dir(source):
                    continue
                target.parent.mkdir(mode=0o777, exist_ok=True)
                if target.is_dir():
                    remove_tree(target)
                os.rename(source, target)
            self.discard()
        except (OSError, OverflowError) as cause:
            raise ArchiveError(f"cannot move the ephemeral disk into place: {cause}") from cause

    def discard(self) -> None:
        """Remove extracted files that were not committed."""
        if self._file_chunks is not None:
            os.close(self._file_chunks[1])
            self._file_chunks = None
        if self._staging_dir.is_dir():
            remove_tree(self._staging_dir)

    def _extract_chunk(self, chunk: bytes) -> None:
        if self.complete or not chunk or len(chunk) > CHUNK_BYTES:
            raise ArchiveError("the archive has a malformed chunk")
        kind, rest = chunk[:1], chunk[1:]
        if kind == _DATA:
            self._write_data(rest)
        elif self._remaining_bytes:
            raise ArchiveError("a file is shorter than its declared size")
        elif kind == _ENTRY:
            self._extract_entry(_decoder.decode(rest))
        elif kind == _END:
            if rest != self._total.digest():
                raise ArchiveError("archive checksum mismatch")
            self.complete = True
        else:
            raise ArchiveError("the archive has a malformed chunk")
        self._total.update(chunk)

    def _extract_entry(self, entry: Entry) -> None:
        self._entries += 1
        if self._entries > MAX_ENTRIES:
            raise ArchiveError(f"the disk has more than {MAX_ENTRIES} files and directories")
        parts = self._parts(entry)
        dir_fd = self._open_parent(parts)
        try:
            if entry.kind == "d":
                os.mkdir(parts[-1], 0o700, dir_fd=dir_fd)
                self._directories.append(entry)
            elif entry.kind == "l":
                os.symlink(entry.target, parts[-1], dir_fd=dir_fd)
                _set_owner(parts[-1], entry, dir_fd)
            elif entry.kind == "f":
                self._begin_file(parts[-1], entry, dir_fd)
            else:
                raise ArchiveError(f"unknown file type {entry.kind!r}")
        finally:
            os.close(dir_fd)

    def _begin_file(self, name: bytes, entry: Entry, dir_fd: int) -> None:
        if entry.size < 0 or self.bytes + entry.size > self._max_bytes:
            raise ArchiveError(
                f"the disk has more than {self._max_bytes} bytes and does not fit on this node"
            )
        self.bytes += entry.size
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
        self._file_chunks = (entry, os.open(name, flags, 0o600, dir_fd=dir_fd))
        self._remaining_bytes = entry.size
        if not self._remaining_bytes:
            self._finish_file()

    def _write_data(self, data: bytes) -> None:
        if self._file_chunks is None or len(data) > self._remaining_bytes:
            raise ArchiveError("a file is longer than its declared size")
        self._remaining_bytes -= len(data)
        view = memoryview(data)
        while view:
            view = view[os.write(self._file_chunks[1], view) :]
        if not self._remaining_bytes:
            self._finish_file()

    def _finish_file(self) -> None:
        assert self._file_chunks is not None
        entry, file = self._file_chunks
        self._file_chunks = None
        try:
            if os.geteuid() == 0:
                os.fchown(file, entry.uid, entry.gid)
            os.fchmod(file, entry.mode & 0o1777)
            os.utime(file, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(file)

    def _finish_directory(self, entry: Entry) -> None:
        parts = self._parts(entry)
        parent = self._open_parent(parts)
        try:
            flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
            dir_fd = os.open(parts[-1], flags, dir_fd=parent)
        finally:
            os.close(parent)
        try:
            if os.geteuid() == 0:
                os.fchown(dir_fd, entry.uid, entry.gid)
            os.fchmod(dir_fd, entry.mode & 0o3777)
            os.utime(dir_fd, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(dir_fd)

    def _parts(self, entry: Entry) -> tuple[bytes, ...]:
        """Split a path that is, or is under, one of the migrated directories."""
        parts = tuple(entry.path.split(b"/"))
        is_valid = all(part not in (b"", b".", b"..") and b"\0" not in part for part in parts)
        is_contained = parts[:2] in self._top_dirs and (len(parts) > 2 or entry.kind == "d")
        if not is_valid or not is_contained or len(entry.path) > _MAX_NAME or b"\0" in entry.target:
            raise ArchiveError(
                f"{os.fsdecode(entry.path)!r} is not a valid path in the ephemeral disk"
            )
        return parts

    def _open_parent(self, parts: tuple[bytes, ...]) -> int:
        """Open the parent directory of a path, creating the top-level directories if needed."""
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
        dir_fd = os.open(self._staging_dir, flags)
        try:
            for depth, part in enumerate(parts[:-1]):
                if depth == 0:
                    with contextlib.suppress(FileExistsError):
                        os.mkdir(part, 0o711, dir_fd=dir_fd)
                below = os.open(part, flags, dir_fd=dir_fd)
                os.close(dir_fd)
                dir_fd = below
        except OSError:
            os.close(dir_fd)
            raise
        return dir_fd


def _set_owner(name: bytes, entry: Entry, dir_fd: int) -> None:
    if os.geteuid() == 0:
        os.chown(name, entry.uid, entry.gid, dir_fd=dir_fd, follow_symlinks=False)
    os.utime(name, ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=dir_fd, follow_symlinks=False)
