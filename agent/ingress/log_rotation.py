"""Copy and truncate the access log, since HAProxy cannot reopen its output. Blocking.

HAProxy 2.6 clears O_APPEND on its output, so after a truncation it would continue at its old offset, behind a hole. That
is undone where the kernel allows it. Elsewhere, the hole takes no space, and is neither counted nor copied.
"""

import contextlib
import errno
import fcntl
import os
import shutil
from pathlib import Path

from nomadpy.runtime import libc, logs

log = logs.get(__name__)

_STDOUT = 1
_BLOCK_BYTES = 1 << 16


def text_start(path: Path) -> int:
    """Return the offset after a file's leading zeros, or 0 if it does not exist."""
    try:
        with path.open("rb", buffering=0) as file:
            file.seek(0, os.SEEK_DATA)
            while block := file.read(_BLOCK_BYTES):
                if text := block.lstrip(b"\0"):
                    return file.tell() - len(text)
            return file.tell()
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENXIO):
            raise
        return 0


def rotate(path: Path, kept: int, writer_pid: int | None) -> None:
    """Move a log's text to PATH.1. writer_pid: a process that has it as its standard output."""
    for number in range(kept - 1, 0, -1):
        with contextlib.suppress(FileNotFoundError):
            os.replace(f"{path}.{number}", f"{path}.{number + 1}")
    if writer_pid is not None:
        try:
            _restore_append_mode(path, writer_pid)
        except OSError as error:
            log.debug("the access log may become a sparse file", error=str(error))
    try:
        with path.open("rb") as source, open(f"{path}.1", "wb") as copy:
            source.seek(text_start(path))
            shutil.copyfileobj(source, copy, 1 << 20)
    finally:
        os.truncate(path, 0)


def _restore_append_mode(path: Path, pid: int) -> None:
    output = libc.duplicate_from(pid, _STDOUT)
    try:
        if os.path.samestat(os.fstat(output), path.stat()):
            fcntl.fcntl(output, fcntl.F_SETFL, fcntl.fcntl(output, fcntl.F_GETFL) | os.O_APPEND)
    finally:
        os.close(output)
