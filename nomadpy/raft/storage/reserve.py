"""Reserve disk space for the log, so that a server keeps accepting writes after a task has filled its disk.

Half of the reserve is preallocated past the end of the open segment, where no other process can take it. The rest is held by
spare files, which are deleted one at a time when a vote or a new segment needs blocks or an inode. Preallocation writes no
data and changes no file's size, so the log's format is unaffected.
"""

import contextlib
import errno
import os
import shutil
import threading
from collections.abc import Callable
from functools import partial

from nomadpy.raft.storage.file_operations import AppendFile, RealFiles
from nomadpy.runtime import libc, logs
from nomadpy.runtime.descriptors import open_fd

log = logs.get(__name__)

_SPARE_FILES = 8
_STEPS = 16
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)


class ReservingFiles(RealFiles):
    """The real file system, with `reserve_bytes` set aside in `directory`. A size of 0 only deletes earlier spare files."""

    def __init__(self, directory: str, reserve_bytes: int) -> None:
        self._directory = directory
        self._reserve_bytes = reserve_bytes
        self._lock = threading.Lock()
        self._segment = ""
        self._allocated_to = 0
        self._is_short = False
        self._spares = [os.path.join(directory, f"reserve-{n}") for n in range(_SPARE_FILES)]
        self._has_all_spares = False
        if not reserve_bytes:
            for path in filter(os.path.exists, self._spares):
                self.remove(path)

    def append(self, path: str) -> AppendFile:
        """See Files."""
        name = os.path.basename(path)
        # A local snapshot could use up the whole reserve, and is retried if it fails.
        if not self._reserve_bytes or name.startswith("local-"):
            return super().append(path)
        file = self.retrying(partial(super().append, path))
        if name.startswith("segment-"):
            if self._segment not in ("", path):
                with contextlib.suppress(FileNotFoundError):
                    # This frees the blocks past the end of the finished segment.
                    os.truncate(self._segment, self.size(self._segment))
            self._segment, self._allocated_to, self._is_short = path, 0, False
            self.replenish(path, file.size)
        return _ReservingFile(self, path, file)

    def rename(self, source: str, target: str) -> None:
        """See Files."""
        self.retrying(partial(super().rename, source, target))

    def retrying[T](self, operation: Callable[[], T]) -> T:
        """Run an operation, and release spare files for as long as it lacks space."""
        while True:
            try:
                return operation()
            except OSError as error:
                if error.errno not in _NO_SPACE or not self._release_spare():
                    raise

    def replenish(self, path: str, size: int) -> None:
        """Restore the reserve if `path` is the open segment, which has `size` bytes. A failure is only logged."""
        ahead = self._reserve_bytes // 2
        if path != self._segment or not ahead:
            return
        if self._has_all_spares and self._allocated_to - size > ahead * 7 // 8:
            return
        try:
            if self._is_short and shutil.disk_usage(self._directory).free < self._reserve_bytes:
                return
            # Small steps let a new segment on a full disk take over what its predecessor had left.
            step = ahead // _STEPS
            for offset in range(max(size, self._allocated_to), size + ahead, step):
                _preallocate(path, offset, step)
                self._allocated_to = offset + step
            with self._lock:
                for spare in () if self._has_all_spares else self._spares:
                    _preallocate(spare, 0, ahead // _SPARE_FILES)
                self._has_all_spares = True
            self._is_short = False
        except OSError as error:
            if not self._is_short:
                log.warning("failed to reserve disk space for the Raft log", error=str(error))
            self._is_short = True
            if error.errno in (errno.EOPNOTSUPP, errno.ENOSYS):
                self._reserve_bytes = 0

    def _release_spare(self) -> bool:
        with self._lock:
            spares = list(filter(os.path.exists, self._spares))
            if not spares:
                return False
            self._has_all_spares, self._is_short = False, True
            self.remove(spares.pop())
        log.error(
            "disk is full, and the server will exit when its reserve runs out; free up space",
            path=self._directory,
            spare_files=len(spares),
        )
        return True


class _ReservingFile:
    def __init__(self, files: ReservingFiles, path: str, file: AppendFile) -> None:
        self._files = files
        self._path = path
        self._file = file

    @property
    def size(self) -> int:
        return self._file.size

    def write(self, data: bytes) -> None:
        start = self.size
        # A failed write may have stored a prefix.
        self._files.retrying(lambda: self._file.write(data[self.size - start :]))
        self._files.replenish(self._path, self.size)

    def sync(self) -> None:
        # Never retried: after a failed sync, the kernel may have dropped the data.
        self._file.sync()

    def close(self) -> None:
        self._file.close()


def _preallocate(path: str, offset: int, length: int) -> None:
    with open_fd(path, os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o600) as descriptor:
        libc.preallocate(descriptor, offset, length)
