"""Write a task's output to rotated `<prefix>.<n>` files, limited in number and size.

Used by the supervisor and by drivers that follow a daemon's logs. Keep imports minimal.
"""

import errno
import os
import stat

from nomadpy.agent.drivers.supervisor.time_index import TimeIndex

PENDING_LIMIT = 256 * 1024
_LINE_HEADROOM = 16 * 1024
_NEWLINE = 0x0A
# The task can write to this directory, so do not follow symlinks or block on a pipe.
_SAFE = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | _SAFE


class RotatingLog:
    """One output stream of one task.

    prefix: the absolute path without the index, such as `/a/alloc/logs/web.stdout`; symlinks are not followed. A
    restarted task appends to the newest file. Disk errors never reach the caller: up to PENDING_LIMIT bytes are
    buffered for retry, and the rest are dropped, counted in `lost_bytes`, and noted in the log.
    times_dir: where to record when the output was written (time_index.py); "" records nothing.
    """

    def __init__(self, prefix: str, *, max_files: int, max_bytes: int, times_dir: str = "") -> None:
        self._directory, self._name = os.path.split(prefix)
        self._times = TimeIndex(times_dir, self._name) if times_dir else None
        self._at_ns = 0
        self._dir_fd = -1
        self._max_files = max(1, max_files)
        self._max_bytes = max(1, max_bytes)
        self._fd = -1
        self._pending = bytearray()
        self._dropped_bytes = 0
        self._at_line_start = True
        self.lost_bytes = 0
        self.last_error = ""
        self.index = _newest(prefix)
        self.size = 0
        self._open_quietly()

    @property
    def has_pending(self) -> bool:
        """Whether output is buffered after a failed write. Call `write(b"")` periodically to retry."""
        return bool(self._pending or self._dropped_bytes)

    def write(self, data: bytes, at_ns: int = 0) -> None:
        """Append output that was produced at `at_ns`. Files are cut at the end of a line where one fits."""
        if self.has_pending:
            self._flush()
        self._at_ns = at_ns or self._at_ns
        if self._dropped_bytes or (
            self._pending and len(self._pending) + len(data) > PENDING_LIMIT
        ):
            # After the first drop, drop everything until the outage ends, so the log has only one gap.
            self._dropped_bytes += len(data)
            self.lost_bytes += len(data)
            return
        self._pending += data
        self._flush()

    def close(self) -> None:
        """Make a final attempt to flush buffered output."""
        self._flush()
        if self._times is not None:
            self._times.close()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        if self._dir_fd >= 0:
            os.close(self._dir_fd)
            self._dir_fd = -1

    def _flush(self) -> None:
        try:
            if self._fd < 0:
                self._open()
            self._follow_outside_changes()
            while self._pending:
                self._write_some()
            if self._dropped_bytes:
                note = f"[log: {self._dropped_bytes} bytes lost: {self.last_error}]\n".encode()
                self._dropped_bytes = 0
                self._pending += note
                while self._pending:
                    self._write_some()
        except OSError as error:
            self.last_error = os.strerror(error.errno or errno.EIO)

    def _follow_outside_changes(self) -> None:
        """An operator who needs disk space may have emptied, moved or deleted the file."""
        opened = os.fstat(self._fd)
        self.size = opened.st_size
        try:
            named = os.stat(
                f"{self._name}.{self.index}", dir_fd=self._dir_fd, follow_symlinks=False
            )
        except FileNotFoundError:
            named = None
        if named is None or named.st_ino != opened.st_ino:
            # Readers remember an offset in each file, so the old number must not be used again.
            self._rotate()

    def _write_some(self) -> None:
        remaining = self._max_bytes - self.size
        if remaining <= 0:
            self._rotate()
            return
        cut = len(self._pending)
        # Programs write in blocks. Near the end of a file, the rest of an unfinished line may not fit.
        near_end = remaining - cut < min(_LINE_HEADROOM, self._max_bytes // 16)
        if cut > remaining or (near_end and self._pending[-1] != _NEWLINE):
            cut = self._pending.rfind(b"\n", 0, remaining) + 1
            line_fits_a_file = len(self._pending) <= self._max_bytes
            if cut == 0 and self.size > 0 and self._at_line_start and line_fits_a_file:
                self._rotate()
                return
            cut = cut or remaining
        if self._times is not None and self._at_ns:
            self._times.mark(self.index, self._fd, self._at_ns)
        written = os.write(self._fd, self._pending[:cut])
        self._at_line_start = self._pending[written - 1] == _NEWLINE
        self.size += written
        del self._pending[:written]

    def _rotate(self) -> None:
        following = self._open_index(self.index + 1)
        os.close(self._fd)
        self._fd, self.index, self.size = following, self.index + 1, os.fstat(following).st_size
        self._remove_old()

    def _open(self) -> None:
        if self._dir_fd < 0:
            os.makedirs(self._directory, exist_ok=True)
            self._dir_fd = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | _SAFE)
        self._fd = self._open_index(self.index)
        self.size = os.fstat(self._fd).st_size
        self._remove_old()

    def _open_index(self, index: int) -> int:
        fd = os.open(f"{self._name}.{index}", _FLAGS, 0o644, dir_fd=self._dir_fd)
        facts = os.fstat(fd)
        if not stat.S_ISREG(facts.st_mode):
            os.close(fd)
            raise OSError(errno.EINVAL, "not a regular file", f"{self._name}.{index}")
        if (facts.st_size, facts.st_nlink, facts.st_uid) == (0, 1, os.geteuid()):
            # Set a new file's mode regardless of the umask, because a log shipper may run as another user.
            os.fchmod(fd, 0o644)
        return fd

    def _open_quietly(self) -> None:
        try:
            self._open()
        except OSError as error:
            self.last_error = os.strerror(error.errno or errno.EIO)

    def _remove_old(self) -> None:
        for index in _indexes(os.listdir(self._dir_fd), self._name):
            if index <= self.index - self._max_files:
                try:
                    os.unlink(f"{self._name}.{index}", dir_fd=self._dir_fd)
                except FileNotFoundError:
                    continue
        if self._times is not None:
            self._times.remove_through(self.index - self._max_files)


def indexes(prefix: str) -> list[int]:
    """The indexes of the files that exist, oldest first; [] when there is none or no directory."""
    directory, name = os.path.split(prefix)
    try:
        entries = os.listdir(directory)
    except OSError:
        return []
    return _indexes(entries, name)


def _indexes(entries: list[str], name: str) -> list[int]:
    start = name + "."
    return sorted(
        int(e[len(start) :]) for e in entries if e.startswith(start) and e[len(start) :].isdecimal()
    )


def _newest(prefix: str) -> int:
    existing = indexes(prefix)
    return existing[-1] if existing else 0
