"""Read the access log's files in batches of whole lines. Blocking."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from nomadpy.agent.ingress.log_rotation import text_start

BATCH_BYTES = 1 << 20


def size_of(path: Path) -> int:
    """Return a file's size, or 0 if it does not exist."""
    try:
        return os.stat(path).st_size
    except FileNotFoundError:
        return 0


def read_forward(path: Path, offset: int) -> Iterator[tuple[list[bytes], int]]:
    """Yield the lines from `offset` to the file's present end, each batch with the offset after it."""
    end = size_of(path)
    offset = max(offset, text_start(path))
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        while offset < end:
            data = os.pread(file.fileno(), min(BATCH_BYTES, end - offset), offset)
            *lines, unfinished = data.split(b"\n")
            if lines:
                offset += len(data) - len(unfinished)
            elif len(data) == BATCH_BYTES:
                # A power loss can leave a long run of zeros.
                offset += len(data)
            else:
                return
            yield lines, offset


def read_backward(path: Path, batch_bytes: int = 1 << 16) -> Iterator[list[bytes]]:
    """Yield a file's lines, last first."""
    end = size_of(path)
    first = text_start(path)
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        while end > first:
            start = max(first, end - batch_bytes)
            lines = os.pread(file.fileno(), end - start, start).split(b"\n")
            end = start
            if start > first and len(lines) > 1:
                # The first line begins in the next batch.
                end += len(lines.pop(0))
            yield lines[::-1]
