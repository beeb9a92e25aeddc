"""Compare a file with its copy in the page cache, which takes less than half the time of reading both."""

import contextlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from nomadpy.runtime import libc

# The first size keeps threads from contending for the interpreter, and the second keeps writes small.
_SPAN_BYTES, _BLOCK_BYTES = 256 << 10, 32 << 10


def fits_in_memory(size_bytes: int) -> bool:
    """Whether files of this size and their copies can stay cached. If not, reading them is faster than page faults."""
    words = Path("/proc/meminfo").read_text().split()
    return 2 * size_bytes < int(words[words.index("MemAvailable:") + 1]) << 10


class MappedCopy:
    """Read-only mappings of the first `size` bytes of two files, which last until `stack` is closed. Raises OSError."""

    def __init__(self, stack: contextlib.ExitStack, source: int, target: int, size: int) -> None:
        self._size, self._addresses = size, list[int]()
        for fd in (source, target):
            self._addresses.append(libc.map_file(fd, size))
            stack.callback(libc.unmap, self._addresses[-1], size)

    def load(self, extents: Iterable[tuple[int, int]]) -> None:
        """Take the page faults now instead of during the pause. This is safe while the file changes."""
        for start, end in extents:
            for address in self._addresses:
                libc.populate(address + start, max(0, min(end, self._size) - start))

    def differences(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the parts of a range that may differ. The writers must be paused, because a truncation raises SIGBUS."""
        mapped_end = max(start, min(end, self._size))
        for span in self._unequal(start, mapped_end, _SPAN_BYTES):
            yield from self._unequal(*span, _BLOCK_BYTES)
        yield mapped_end, end

    def _unequal(self, start: int, end: int, step: int) -> Iterator[tuple[int, int]]:
        source, target = self._addresses
        for offset in range(start, end, step):
            count = min(step, end - offset)
            if libc.memcmp(source + offset, target + offset, count):
                yield offset, offset + count
