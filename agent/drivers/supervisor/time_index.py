"""Record when each part of a log file was written, without changing the log file.

Each log file has a time index of the same name in the allocation's private state directory. The index is a sequence
of marks, two little-endian 64-bit integers each: an offset in the log file, and the time in nanoseconds at which the
bytes from that offset on were written. Used by the supervisor, so keep imports minimal.
"""

import os

DIRECTORY = "log-times"
"""Holds the indexes, inside the allocation's state directory."""
MARK_BYTES = 16
RESOLUTION_NS = 1_000_000
"""Consecutive writes to one stream within this time share a mark."""
_COARSE_NS = 1_000_000_000
"""The resolution of an index that has outgrown _FREE_BYTES plus an eighth of its log file."""
_FREE_BYTES = 64 * 1024


class TimeIndex:
    """Writes the indexes of one output stream. Disk errors only make timestamps less precise."""

    _last_marked: TimeIndex | None = None
    """A write that follows one to another stream always gets a mark, which keeps stdout and stderr in order."""

    def __init__(self, directory: str, name: str) -> None:
        """name: the log file's name without its number, such as `web.stdout`."""
        self._directory = directory
        self._name = name
        self._fd = -1
        self._number = -1
        self._size = 0
        self._offset = 0
        self._marked_ns = 0

    def mark(self, number: int, log_fd: int, at_ns: int) -> None:
        """Record the time of the next write to log file `number`.

        Call this before the write, so that readers never see data without its mark.
        """
        is_open = number == self._number
        since_ns = abs(at_ns - self._marked_ns)
        if is_open and since_ns < RESOLUTION_NS and TimeIndex._last_marked is self:
            return
        try:
            offset = os.fstat(log_fd).st_size
            if not is_open:
                self._open(number)
            if offset < self._offset:
                # The task truncated or replaced its log file.
                os.ftruncate(self._fd, 0)
                self._size = 0
            if is_open and since_ns < _COARSE_NS and self._size > _FREE_BYTES + offset // 8:
                return
            mark = offset.to_bytes(8, "little") + max(at_ns, 0).to_bytes(8, "little")
            # The next mark overwrites an incomplete one.
            if os.pwrite(self._fd, mark, self._size) == MARK_BYTES:
                self._size += MARK_BYTES
        except OSError:
            return
        self._offset, self._marked_ns = offset, at_ns
        TimeIndex._last_marked = self

    def remove_through(self, last: int) -> None:
        """Remove the indexes up to a file number, including those whose log file the task deleted."""
        try:
            for entry in os.listdir(self._directory) if last >= 0 else ():
                name, _, number = entry.rpartition(".")
                if name == self._name and int(number) <= last:
                    os.unlink(self._path(int(number)))
        except OSError:
            return

    def close(self) -> None:
        """Close the current index."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = self._number = -1

    def _open(self, number: int) -> None:
        self.close()
        os.makedirs(self._directory, mode=0o700, exist_ok=True)
        self._fd = os.open(self._path(number), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._size = os.fstat(self._fd).st_size // MARK_BYTES * MARK_BYTES
        last = os.pread(self._fd, 8, self._size - MARK_BYTES) if self._size else b""
        self._offset = int.from_bytes(last, "little")
        self._number = number

    def _path(self, number: int) -> str:
        return f"{self._directory}/{self._name}.{number}"
