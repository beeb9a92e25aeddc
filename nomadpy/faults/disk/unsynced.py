"""Track the data and directory entries that a power failure would lose because they were never synced.

Callers report each write before it happens and make directory changes through this module. `cut` rolls the tree back
to its durable state or, for a torn write, to a state in between. FUSE is in faultfs.py, and fault rules are in
rules.py.

Each 512-byte sector becomes durable atomically, in any order. Syncing a file persists its data and size, but not its
name. Syncing a directory persists its entries, but not its own name. A change to two directories, such as a rename,
is durable in both or neither.
"""

import errno
import os
import shutil
import stat
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from nomadpy.runtime.entropy import Entropy

SECTOR = 512

Kind = Literal["made", "mkdir", "removed", "rename"]


@dataclass
class _Bytes:
    """A file with unsynced data. `handle` stays open so that the file can be restored after a rename.

    old: the durable contents of modified sectors. written: the modified sectors.
    """

    handle: int
    durable_size: int
    old: dict[int, bytes] = field(default_factory=dict)
    written: set[int] = field(default_factory=set)


@dataclass
class _Change:
    """A change to directory entries. directory, source: inode numbers. kept: where an unlinked file is preserved.

    directories: every affected directory, including one that was removed. was_open: the removed file was still open.
    """

    kind: Kind
    directory: int
    name: str
    source: int = 0
    source_name: str = ""
    kept: str = ""
    directories: set[int] = field(default_factory=set)
    was_open: bool = False


@dataclass(frozen=True)
class Lost:
    """The numbers of files, sectors and directory entries that a power failure rolled back."""

    files: int
    sectors: int
    names: int


class Unsynced:
    """The unsynced changes under `tree`. `spare` is a sibling directory that holds unlinked files."""

    def __init__(self, tree: Path, spare: Path) -> None:
        self.tree = tree
        self._spare = spare
        self._bytes: dict[int, _Bytes] = {}
        self._changes: list[_Change] = []
        self._directories: dict[int, int] = {}
        self._count = 0

    @property
    def files(self) -> int:
        """The number of files with unsynced data."""
        return len(self._bytes)

    @property
    def names(self) -> int:
        """The number of unsynced directory changes."""
        return len(self._changes)

    # -- bytes ------------------------------------------------------------------------------------------------

    def before_write(self, handle: int, offset: int, length: int) -> None:
        """Call before writing at `offset`. `handle` must be open for reading and writing."""
        if length <= 0:
            return
        dirty = self._dirty(handle)
        sectors = range(offset // SECTOR, (offset + length - 1) // SECTOR + 1)
        self._save(dirty, sectors)
        dirty.written.update(sectors)
        size = os.fstat(handle).st_size
        if offset > size:
            # The gap is filled with zeros, which are also unsynced.
            dirty.written.update(range(size // SECTOR, offset // SECTOR))
            self._save(dirty, range(size // SECTOR, size // SECTOR + 1))

    def before_truncate(self, handle: int, size: int) -> None:
        """Call before resizing a file."""
        dirty = self._dirty(handle)
        now = os.fstat(handle).st_size
        first, last = sorted((size, now))
        self._save(dirty, range(first // SECTOR, (last + SECTOR - 1) // SECTOR))
        if size > now:
            dirty.written.update(range(first // SECTOR, (last + SECTOR - 1) // SECTOR))

    def file_synced(self, handle: int) -> None:
        """Mark a file's data as durable."""
        self._forget(os.fstat(handle).st_ino)

    def _dirty(self, handle: int) -> _Bytes:
        status = os.fstat(handle)
        dirty = self._bytes.get(status.st_ino)
        if dirty is None:
            private_fd = os.open(f"/proc/self/fd/{handle}", os.O_RDWR | os.O_CLOEXEC)
            dirty = self._bytes[status.st_ino] = _Bytes(private_fd, status.st_size)
        return dirty

    def _save(self, dirty: _Bytes, sectors: range) -> None:
        for sector in sectors:
            if sector in dirty.old:
                continue
            start = sector * SECTOR
            length = min(SECTOR, dirty.durable_size - start)
            if length <= 0:
                break
            # A sector is saved on its first write, so the current contents of an unsaved one are durable.
            dirty.old[sector] = os.pread(dirty.handle, length, start)

    def _forget(self, inode: int) -> None:
        dirty = self._bytes.pop(inode, None)
        if dirty is not None:
            os.close(dirty.handle)

    # -- names ------------------------------------------------------------------------------------------------

    def create(self, path: str, flags: int, mode: int) -> int:
        """Create and open a file. All paths start with a slash and are relative to the tree's root."""
        handle = os.open(self._real(path), flags | os.O_CREAT | os.O_CLOEXEC, mode)
        self._note("made", path)
        return handle

    def symlink(self, path: str, target: str) -> None:
        """Create a symbolic link."""
        os.symlink(target, self._real(path))
        self._note("made", path)

    def link(self, path: str, existing: str) -> None:
        """Create a hard link."""
        os.link(self._real(existing), self._real(path), follow_symlinks=False)
        self._note("made", path)

    def mkdir(self, path: str, mode: int) -> None:
        """Create a directory."""
        os.mkdir(self._real(path), mode)
        self._note("mkdir", path)

    def unlink(self, path: str) -> None:
        """Unlink a file."""
        if stat.S_ISDIR(os.lstat(self._real(path)).st_mode):
            raise IsADirectoryError(errno.EISDIR, "is a directory", path)
        self._remove(path)

    def unlink_open(self, path: str) -> str:
        """Unlink a file that is still open. Return a path outside the tree that reaches it until `discard`."""
        kept = self._spare_path()
        os.link(self._real(path), kept)
        self._remove(path)
        self._changes[-1].was_open = True
        return kept

    def discard(self, kept: str) -> None:
        """Delete a name in the spare directory."""
        status = os.lstat(kept)
        if stat.S_ISDIR(status.st_mode):
            os.rmdir(kept)
        else:
            if status.st_nlink == 1:
                self._forget(status.st_ino)
            os.unlink(kept)

    def replaces_open_file(self, path: str) -> bool:
        """Return whether a rename to `path` would complete the replacement that `unlink_open` began."""
        return self._open_removal(path) is not None

    def _open_removal(self, path: str) -> _Change | None:
        parent, name = os.path.split(self._real(path))
        directory = os.lstat(parent).st_ino
        latest = next((c for c in reversed(self._changes) if directory in c.directories), None)
        return latest if latest and latest.was_open and latest.name == name else None

    def rmdir(self, path: str) -> None:
        """Remove an empty directory."""
        if os.listdir(self._real(path)):
            raise OSError(errno.ENOTEMPTY, "is not empty", path)
        self._remove(path)

    def rename(self, old: str, new: str) -> None:
        """Rename a file or directory, replacing any existing target."""
        kept = ""
        existing = self._status(new)
        moved = os.lstat(self._real(old))
        if existing is not None:
            if (existing.st_dev, existing.st_ino) == (moved.st_dev, moved.st_ino):
                return
            self._check_replacement(existing, moved, new)
            kept = self._spare_path()
            if stat.S_ISDIR(existing.st_mode):
                os.rename(self._real(new), kept)
            else:
                # The replacement must be atomic, as rename guarantees.
                os.link(self._real(new), kept, follow_symlinks=False)
        os.rename(self._real(old), self._real(new))
        if removal := self._open_removal(new):
            # A power cut must not separate the two steps.
            self._changes.remove(removal)
            kept = removal.kept
        source, source_name = self._locate(old)
        self._note("rename", new, source=source, source_name=source_name, kept=kept)

    def directory_synced(self, path: str) -> None:
        """Mark a directory's entries as durable, along with those of every directory that shares a change with it."""
        touched = {os.lstat(self._real(path)).st_ino}
        before = 0
        while len(touched) > before:
            before = len(touched)
            for change in self._changes:
                if change.directories & touched:
                    touched |= change.directories
        done = [c for c in self._changes if c.directories & touched]
        self._changes = [c for c in self._changes if not c.directories & touched]
        for change in done:
            self._commit(change)
        self._close_unused()

    def _check_replacement(self, existing: os.stat_result, moved: os.stat_result, new: str) -> None:
        if stat.S_ISDIR(existing.st_mode) != stat.S_ISDIR(moved.st_mode):
            code = errno.EISDIR if stat.S_ISDIR(existing.st_mode) else errno.ENOTDIR
            raise OSError(code, os.strerror(code), new)
        if stat.S_ISDIR(existing.st_mode) and os.listdir(self._real(new)):
            raise OSError(errno.ENOTEMPTY, "is not empty", new)

    def _remove(self, path: str) -> None:
        kept = self._spare_path()
        os.rename(self._real(path), kept)
        self._note("removed", path, kept=kept)

    def _note(
        self, kind: Kind, path: str, *, source: int = 0, source_name: str = "", kept: str = ""
    ) -> None:
        directory, name = self._locate(path)
        directories = {directory, source} - {0}
        if kept and stat.S_ISDIR(os.lstat(kept).st_mode):
            directories.add(os.lstat(kept).st_ino)
        self._changes.append(_Change(kind, directory, name, source, source_name, kept, directories))

    def _commit(self, change: _Change) -> None:
        if change.kept:
            self.discard(change.kept)

    def all_synced(self) -> None:
        """Mark everything as durable, as when a disk flushes its write cache."""
        for inode in list(self._bytes):
            self._forget(inode)
        done, self._changes = self._changes, []
        for change in done:
            self._commit(change)
        self._close_unused()

    # -- the fault --------------------------------------------------------------------------------------------

    def cut(self, source: Entropy, torn: float = 0.0) -> Lost:
        """Roll back unsynced changes.

        torn: 0 rolls back everything. Otherwise, each sector survives with this probability, a grown file gets any size
        up to its latest, and a prefix of the directory changes survives, as on a journaling file system.
        """
        sectors = 0
        files = len(self._bytes)
        for inode in list(self._bytes):
            sectors += _roll_back(self._bytes[inode], source, torn)
            self._forget(inode)
        survive = int(source.uniform(0, len(self._changes) + 0.999)) if torn else 0
        undone = self._changes[survive:]
        for change in reversed(undone):
            self._undo(change)
        for change in self._changes[:survive]:
            self._commit(change)
        self._changes = []
        self._close_unused()
        shutil.rmtree(self._spare)
        self._spare.mkdir()
        return Lost(files, sectors, len(undone))

    def _undo(self, change: _Change) -> None:
        directory_fd = self._directories[change.directory]
        if change.kind == "made":
            os.unlink(change.name, dir_fd=directory_fd)
        elif change.kind == "mkdir":
            # It may hold directories with older changes that have yet to be undone.
            os.rename(change.name, self._spare_path(), src_dir_fd=directory_fd)
        elif change.kind == "rename":
            os.rename(
                change.name,
                change.source_name,
                src_dir_fd=directory_fd,
                dst_dir_fd=self._directories[change.source],
            )
        if change.kept:
            os.rename(change.kept, change.name, dst_dir_fd=directory_fd)

    # -- places -----------------------------------------------------------------------------------------------

    def _real(self, path: str) -> str:
        return f"{self.tree}{path}"

    def _status(self, path: str) -> os.stat_result | None:
        try:
            return os.lstat(self._real(path))
        except FileNotFoundError:
            return None

    def _locate(self, path: str) -> tuple[int, str]:
        """Return a path's (directory inode, name). The directory stays open while it has unsynced changes."""
        parent, name = os.path.split(self._real(path))
        handle = os.open(parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        inode = os.fstat(handle).st_ino
        if inode in self._directories:
            os.close(handle)
        else:
            self._directories[inode] = handle
        return inode, name

    def _spare_path(self) -> str:
        self._count += 1
        return str(self._spare / str(self._count))

    def _close_unused(self) -> None:
        used: set[int] = set()
        for change in self._changes:
            used |= change.directories
        for inode in set(self._directories) - used:
            os.close(self._directories.pop(inode))


def _roll_back(dirty: _Bytes, source: Entropy, torn: float) -> int:
    now = os.fstat(dirty.handle).st_size
    size = dirty.durable_size
    if torn:
        if now > size:
            size = int(source.uniform(size, now + 0.999))
        elif now < size and source.uniform(0, 1) < torn:
            size = now
    count = 0
    for sector in sorted(dirty.old.keys() | dirty.written):
        if torn and sector in dirty.written and source.uniform(0, 1) < torn:
            continue
        # Bytes past the old end of the file read as zeros if the file has grown over them.
        os.pwrite(dirty.handle, dirty.old.get(sector, b"").ljust(SECTOR, b"\0"), sector * SECTOR)
        count += 1
    os.ftruncate(dirty.handle, size)
    return count
