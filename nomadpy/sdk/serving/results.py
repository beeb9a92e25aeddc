"""Turn what a worker's function returns or raises into a run's result."""

import contextlib
import json
import os
import shutil
import sys
import tempfile
import traceback
from pathlib import Path
from typing import IO, NamedTuple

from nomadpy.runtime.errors import ValidationError
from nomadpy.sdk._work import Work, outputs_of

OK = 200
REJECTED = 422
STOPPED = 499
FAILED = 500
_MAX_OPEN_FILES = 16
"""A run with more outputs has them copied into one file, because a process can open only so many."""


class Output(NamedTuple):
    """An output file, as a range of a file that is open but has been deleted."""

    name: str
    file: IO[bytes]
    offset: int
    size: int


class Result(NamedTuple):
    """The response for one run."""

    status: int
    body: bytes = b""
    outputs: tuple[Output, ...] = ()

    def close(self) -> None:
        """Release its files."""
        for output in self.outputs:
            output.file.close()


def result_of(work: Work, value: object) -> Result:
    """Return the result for a function's return value, which can be an exception."""
    if isinstance(value, BaseException):
        return failure_of(work, value)
    try:
        return Result(OK, encoded(value), _opened(outputs_of(work)))
    except Exception as error:  # noqa: BLE001 - the value's own methods can raise anything
        return failure_of(work, error)


def failure_of(work: Work, error: BaseException) -> Result:
    """Return the result for an exception, and log it."""
    if isinstance(error, ValidationError):
        return Result(REJECTED, f"{error}\n".encode(errors="replace"))
    text = "".join(traceback.format_exception(error))
    with contextlib.suppress(OSError, ValueError):
        sys.stderr.write(f"Run {work.run_id} failed:\n{text}")
    return Result(FAILED, text.encode(errors="replace"))


def encoded(value: object) -> bytes:
    """Return the stdout for a value. Raises TypeError if it cannot be JSON."""
    if value is None:
        return b""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    return (value if isinstance(value, str) else json.dumps(value)).encode()


def encoded_piece(value: object) -> bytes:
    """Like `encoded`, for what a generator yields. Each JSON value gets a line."""
    is_json = not (value is None or isinstance(value, str | bytes | bytearray | memoryview))
    return encoded(value) + b"\n" if is_json else encoded(value)


def _opened(paths: dict[str, Path]) -> tuple[Output, ...]:
    """Open the outputs, so that their directory can be deleted before the next run starts."""
    if not paths:
        return ()
    outputs = []
    with contextlib.ExitStack() as stack:
        if len(paths) <= _MAX_OPEN_FILES:
            for name, path in paths.items():
                file = stack.enter_context(path.open("rb"))
                outputs.append(Output(name, file, 0, os.fstat(file.fileno()).st_size))
        else:
            packed = stack.enter_context(tempfile.TemporaryFile())
            for name, path in paths.items():
                offset = packed.tell()
                with path.open("rb") as source:
                    shutil.copyfileobj(source, packed)
                outputs.append(Output(name, packed, offset, packed.tell() - offset))
            packed.flush()
        stack.pop_all()
    return tuple(outputs)
