"""The files of one volume's replica. Methods block, and raise OSError or CopyError.

An object is the contents of one version of a file, and never changes. `objects/` has those of the newest generation and of
unfinished transfers. `history/` has separate copies for the kept generations, so that a promotion can give `objects/` away.
"""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.agent.volumes.capture import files
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.replicas import manifest
from nomadpy.agent.volumes.replicas.index import (
    HOUR_NS,
    Generation,
    Index,
    Replica,
    Volume,
    locked,
    worth_keeping,
)
from nomadpy.runtime.files.atomic_file import sync_file_system, sync_path
from nomadpy.runtime.files.presence import exists

_KEEP_RESERVE = 0.30
_DROP_RESERVE = 0.20
_MAX_FSYNCS = 64


class Store:
    """A replica's directory. Use it inside `opened`."""

    def __init__(self, index: Index, volume: Volume) -> None:
        self.index = index
        self.volume = volume
        self.directory = index.directory_of(volume.id)
        self.objects = self.directory / "objects"
        self.history = self.directory / "history"
        self.incoming = self.directory / "incoming"

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Create and lock the directory."""
        for path in (self.directory, self.objects, self.incoming, self.history):
            if not exists(path):
                path.mkdir(mode=0o700, exist_ok=True)
                sync_path(path.parent)
        with locked(self.directory):
            empty_directory(self.incoming)
            yield

    def record(self) -> Replica:
        """Return the current record."""
        return self.index.get(self.volume.id)

    def adopt(self, versions: dict[str, str], pool: Path) -> None:
        """Turn files in `incoming/` into objects, by name. They are synced first, so an object is always complete."""
        if len(versions) > _MAX_FSYNCS:
            sync_file_system(self.incoming)
        else:
            for name in versions:
                sync_path(self.incoming / name)
        for name, version in versions.items():
            os.rename(f"{self.incoming}/{name}", f"{pool}/{version}")
        sync_path(pool)

    def require_space(self, size_bytes: int = 0) -> None:
        """Make room at the expense of the kept generations, or fail."""
        self._drop_history(size_bytes, files.RESERVE)
        files.require_space(self.directory, size_bytes)

    def collect(self) -> None:
        """Delete the objects that no generation needs, including those of unfinished transfers."""
        newest = self.record().newest
        _sweep(self.objects, [newest] if newest else [])

    def measure(self) -> None:
        """Record the disk usage. With reflinks, a version that is in both directories takes space only once."""
        newest, history = sizes_in(self.objects), sizes_in(self.history)
        if history and files.has_reflinks(self.directory):
            history = {name: size for name, size in history.items() if name not in newest}
        with self.index.edit(self.volume.id) as (replica,):
            replica.used_bytes = sum(newest.values()) + sum(history.values())

    def rotate(self) -> bool:
        """Keep the newest generation once an hour, if there is plenty of space. Returns whether anything changed."""
        before = self.record()
        self._drop_history(0, _DROP_RESERVE)
        newest = before.newest
        if newest is not None and abs(newest.time - before.kept_time) >= HOUR_NS:
            kept = [each for each in self.record().kept if each.id != newest.id]
            if self._copy_to_history(newest):
                kept.append(newest)
            self._set_history(worth_keeping(kept, newest.time), newest.time)
        return self.record() != before

    def _copy_to_history(self, generation: Generation) -> bool:
        missing = versions_of(self.objects, generation).difference(os.listdir(self.history))
        needed = sum(os.stat(self.objects / name).st_blocks * 512 for name in missing)
        if missing and not files.has_space(
            self.directory, 0 if files.has_reflinks(self.directory) else needed, _KEEP_RESERVE
        ):
            return False
        try:
            for name in missing:
                copy_file(self.objects / name, self.incoming / name, self.check_space)
            self.adopt({name: name for name in missing}, self.history)
        finally:
            empty_directory(self.incoming)
        return True

    def check_space(self) -> None:
        """Fail if the disk has become too full."""
        files.require_space(self.directory)

    def _drop_history(self, size_bytes: int, reserve: float) -> None:
        while not files.has_space(self.directory, size_bytes, reserve):
            replica = self.record()
            # The last complete copy is never given up for one that may not arrive.
            if len(replica.kept) <= (0 if replica.newest else 1):
                return
            self._set_history(replica.kept[1:], replica.kept_time)

    def _set_history(self, kept: list[Generation], time_ns: int) -> None:
        with self.index.edit(self.volume.id) as (replica,):
            replica.admit(self.volume)
            replica.kept, replica.kept_time = kept, time_ns
        _sweep(self.history, kept)


def versions_of(pool: Path, generation: Generation) -> set[str]:
    """Return the objects that a generation consists of."""
    entries = manifest.load(pool / generation.manifest)
    return {generation.manifest, *(entry.version for entry in entries if entry.version)}


def verify(pool: Path, version: str) -> int:
    """Check that every file of a manifest is present and has its size, and return the bytes that they use."""
    used_bytes = 0
    sizes = {entry.version: entry.size for entry in manifest.load(pool / version) if entry.version}
    for name, size in sizes.items():
        status = os.lstat(f"{pool}/{name}")
        if status.st_size != size:
            # Without the object, the next transfer sends it again.
            os.rename(pool / name, pool / f"{name}.damaged")
            raise CopyError(f"{pool}/{name} is damaged: it has {status.st_size} of {size} bytes")
        used_bytes += status.st_blocks * 512
    return used_bytes


def sizes_in(pool: Path) -> dict[str, int]:
    """Return the bytes that each object uses."""
    with os.scandir(pool) as entries:
        return {entry.name: entry.stat().st_blocks * 512 for entry in entries}


def copy_file(source: Path | str, target: Path | bytes, check: Callable[[], None]) -> None:
    """Copy the contents of a regular file into a new one."""
    with (
        files.opened(source, os.O_RDONLY) as source_fd,
        files.opened(target, os.O_RDWR | os.O_CREAT | os.O_EXCL) as target_fd,
    ):
        files.copy_contents(source_fd, target_fd, check)


def empty_directory(directory: Path) -> None:
    """Delete a directory's contents."""
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            remove_tree(Path(entry.path))
        else:
            os.unlink(entry.path)


def _sweep(pool: Path, generations: Iterable[Generation]) -> None:
    needed = [versions_of(pool, generation) for generation in generations]
    for name in set(os.listdir(pool)).difference(*needed):
        os.unlink(f"{pool}/{name}")
