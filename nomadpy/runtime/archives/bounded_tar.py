"""Read untrusted tar archives without letting their headers exhaust memory."""

import math
import tarfile
from typing import Any

MAX_HEADER_BYTES = 16 << 20
"""The limit for all headers that are in memory at the same time."""
_ALLOWANCE_PER_ENTRY_BYTES = 16 << 10
"""Each entry in memory raises the limit by this much, so that ordinary entries never reach it."""


class TooManyEntriesError(tarfile.TarError):
    """The archive has more than `max_entries` entries."""


class BoundedTarFile(tarfile.TarFile):
    """A `TarFile` that raises TarError for oversized headers.

    `tarfile` reads an extended header into memory, whatever size it claims, and gigabytes of it compress to a few
    megabytes. Depending on the Python version, it does so in one read or in many.
    """

    members: list[tarfile.TarInfo]
    max_entries: float = math.inf
    """Counting entries in a loop is not enough, because extracting a link loads all remaining ones."""
    _header_bytes = 0

    def next(self) -> tarfile.TarInfo | None:
        if len(self.members) > self.max_entries:
            raise TooManyEntriesError(f"it has more than {self.max_entries:,} entries")
        limit_bytes = MAX_HEADER_BYTES + len(self.members) * _ALLOWANCE_PER_ENTRY_BYTES
        source = self.fileobj
        reader = _LimitedReader(source, limit_bytes - self._header_bytes)
        self.fileobj = reader  # type: ignore[assignment]
        try:
            return super().next()
        finally:
            self.fileobj = source
            self._header_bytes += reader.read_bytes

    def forget_entries(self) -> None:
        """Free the entries that have been read. Hard links to them can no longer be extracted."""
        self.members.clear()
        # Global headers apply to all later entries, so they stay in memory.
        self._header_bytes = sum(len(key) + len(value) for key, value in self.pax_headers.items())


class _LimitedReader:
    def __init__(self, source: Any, limit_bytes: int) -> None:
        self._source = source
        self._limit_bytes = limit_bytes
        self.read_bytes = 0
        self.seek = source.seek
        self.tell = source.tell

    def read(self, size: int) -> bytes:
        if not 0 <= size <= self._limit_bytes - self.read_bytes:
            raise tarfile.TarError(f"its headers exceed {MAX_HEADER_BYTES >> 20} MiB")
        self.read_bytes += size
        data: bytes = self._source.read(size)
        return data
