"""A file that is rotated by size or age."""

import contextlib
import glob
import os
from pathlib import Path

from nomadpy.runtime.clock import Clock


class RotatingFile:
    """Appends complete lines. Rotated files are named `<name>-<unix nanoseconds><suffix>`."""

    def __init__(
        self,
        path: Path,
        clock: Clock,
        *,
        max_bytes: int = 0,
        max_age_ns: int = 0,
        keep: int = 0,
        mode: int = 0o600,
        ignore_umask: bool = False,
    ) -> None:
        """Open the file. Raises OSError if that fails.

        0 disables `max_bytes` or `max_age_ns`. `keep` is the number of rotated files to retain
        (0 for all, -1 for none). `mode` applies only to new files.
        """
        self._path = path
        self._clock = clock
        self._max_bytes = max_bytes
        self._max_age_ns = max_age_ns
        self._keep = keep
        self._mode = mode
        self._ignore_umask = ignore_umask
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._open()

    def write(self, line: bytes) -> None:
        """Append a newline-terminated line. Raises OSError, in which case none of it is written."""
        too_large = self._max_bytes and self._size and self._size + len(line) > self._max_bytes
        if too_large or 0 < self._max_age_ns <= self._clock.now_ns() - self._since_ns:
            self._rotate()
        written = os.write(self._file, line)
        if written < len(line):
            os.ftruncate(self._file, self._size)
            raise OSError(f"{self._path}: only {written} of {len(line)} bytes could be written")
        self._size += written

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _open(self) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        try:
            self._file = os.open(self._path, flags | os.O_EXCL, self._mode)
        except FileExistsError:
            self._file = os.open(self._path, flags, self._mode)
        else:
            if self._ignore_umask:
                # Some file systems do not support modes. The file is then no more permissive than requested.
                with contextlib.suppress(OSError):
                    os.fchmod(self._file, self._mode)
        self._size = os.fstat(self._file).st_size
        self._since_ns = self._clock.now_ns()

    def _rotate(self) -> None:
        name = f"{self._path.stem}-{self._clock.now_ns()}{self._path.suffix}"
        with contextlib.suppress(FileNotFoundError):
            self._path.rename(self._path.with_name(name))
        # Close last. Otherwise, a failed open would leave us with a descriptor number that another file could reuse.
        previous = self._file
        self._open()
        os.close(previous)
        # Only names with a time in nanoseconds: nomad-2.log may be the log of another agent.
        pattern = f"{glob.escape(self._path.stem)}-{'[0-9]' * 19}{glob.escape(self._path.suffix)}"
        old = sorted(self._path.parent.glob(pattern))
        expired = old[: -self._keep] if self._keep > 0 else old if self._keep else []
        for path in expired:
            path.unlink(missing_ok=True)
