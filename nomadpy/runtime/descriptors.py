"""Open a file descriptor for the duration of a block."""

import contextlib
import os
from collections.abc import Iterator


@contextlib.contextmanager
def open_fd(
    path: str | bytes | os.PathLike[str],
    flags: int,
    mode: int = 0o777,
    *,
    dir_fd: int | None = None,
) -> Iterator[int]:
    """Like `os.open`, but close the descriptor on exit."""
    descriptor = os.open(path, flags, mode, dir_fd=dir_fd)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
