"""Find a run's input files on this machine, and encode them as a form without reading them into memory."""

import json
import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import msgspec

from nomadpy.api_client.errors import LocalFileError
from nomadpy.api_client.progress import Meter
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import MAX_BYTES, MAX_FILES, clashes, name_problem
from nomadpy.models.jobs.run_outputs import RunOutput
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.presence import is_file
from nomadpy.runtime.printable import size

CHUNK_BYTES = 256 * 1024
_END = b"--\r\n"

Source = str | os.PathLike[str] | bytes
"""The path of a file or directory, or a file's contents."""


class Input(NamedTuple):
    """name: its path in the task's input directory."""

    name: str
    source: Path | bytes
    size: int


def default_name(path: str | os.PathLike[str]) -> str:
    """Return the name under which a task finds a file or directory."""
    return os.path.basename(os.path.abspath(path))


def find_inputs(sources: Iterable[tuple[str, Source]]) -> list[Input]:
    """Expand named files and directories. Raises LocalFileError."""
    inputs: list[Input] = []
    try:
        for name, source in sources:
            count = len(inputs)
            for file in _expand(name, source):
                _check(file, inputs)
                inputs.append(file)
            if len(inputs) == count:
                raise LocalFileError(f"The input directory {name!r} has no files.")
    except OSError as cause:
        raise LocalFileError(f"Cannot read {cause.filename}: {cause.strerror}") from cause
    if sum(file.size for file in inputs) > MAX_BYTES:
        raise LocalFileError(f"The inputs exceed the limit of {MAX_BYTES >> 30} GiB.")
    return inputs


def _expand(name: str, source: Source) -> Iterator[Input]:
    if problem := name_problem(name):
        raise LocalFileError(f"Invalid input name {name!r}: {problem}.")
    if isinstance(source, bytes):
        yield Input(name, source, len(source))
        return
    # An empty path is not the current directory.
    size_bytes = os.stat(source).st_size
    path = Path(source)
    if is_file(path):
        yield Input(name, path, size_bytes)
    elif path.is_dir():
        for child in sorted(path.iterdir()):
            if child.is_symlink():
                raise LocalFileError(
                    f"{child} is a link. Remove it, or send it as a separate input."
                )
            yield from _expand(f"{name}/{child.name}", child)
    else:
        raise LocalFileError(f"{path} is not a regular file. Save its data to a file first.")


def _check(file: Input, earlier: list[Input]) -> None:
    if len(earlier) == MAX_FILES:
        raise LocalFileError(f"There are more than {MAX_FILES} inputs. Put them in an archive.")
    if clashes(file.name, (other.name for other in earlier)):
        raise LocalFileError(f"Two inputs have the name {file.name!r}. Give one another name.")


def request_fields(request: RunRequest, inputs_from: Sequence[RunOutput]) -> dict[str, Any]:
    """Return the fields of a JSON body."""
    fields: dict[str, Any] = msgspec.to_builtins(request)
    if inputs_from:
        fields["InputsFrom"] = msgspec.to_builtins(inputs_from)
    return fields


class Form:
    """A multipart body. Its settings come first, so that the agent can reject them before the upload."""

    def __init__(
        self, request: RunRequest, inputs: Sequence[Input], inputs_from: Sequence[RunOutput] = ()
    ) -> None:
        self._boundary = SystemEntropy().uuid()
        self._inputs = inputs
        fields: dict[str, Any] = {"Meta": {}} | request_fields(request, inputs_from)
        if request.time_limit is not None:
            fields["TimeLimit"] = f"{request.time_limit}ns"
        if request.start_within is not None:
            fields["StartWithin"] = f"{request.start_within}ns"
        self._start = f"--{self._boundary}".encode()
        self._separator = b"\r\n" + self._start
        for name, value in fields.items():
            text = value if isinstance(value, str) else json.dumps(value)
            self._start += _part_header(f'name="{name}"') + text.encode() + self._separator

    @property
    def headers(self) -> dict[str, str]:
        """The request's Content-Type and Content-Length."""
        files = sum(
            len(_file_header(file)) + file.size + len(self._separator) for file in self._inputs
        )
        return {
            "Content-Type": f"multipart/form-data; boundary={self._boundary}",
            "Content-Length": str(len(self._start) + files + len(_END)),
        }

    def chunks(self, meter: Meter) -> Iterator[bytes]:
        """Yield the body. Raises LocalFileError, which leaves it incomplete."""
        total = sum(file.size for file in self._inputs)
        sent = 0
        yield self._start
        for file in self._inputs:
            yield _file_header(file)
            for chunk in _contents(file):
                yield chunk
                sent += len(chunk)
                meter.advance("inputs", f"sent {size(sent)} of {size(total)}", sent / total)
            yield self._separator
        yield _END


def _part_header(parameters: str) -> bytes:
    return f"\r\nContent-Disposition: form-data; {parameters}\r\n\r\n".encode()


def _file_header(file: Input) -> bytes:
    return _part_header(f"name=\"input\"; filename*=UTF-8''{quote(file.name, safe='')}")


def _contents(file: Input) -> Iterator[bytes]:
    if isinstance(file.source, bytes):
        for start in range(0, file.size, CHUNK_BYTES):
            yield file.source[start : start + CHUNK_BYTES]
        return
    try:
        with file.source.open("rb") as opened:
            modified_ns = os.fstat(opened.fileno()).st_mtime_ns
            remaining = file.size
            while chunk := opened.read(min(CHUNK_BYTES, remaining)):
                remaining -= len(chunk)
                yield chunk
            if remaining or opened.read(1) or os.fstat(opened.fileno()).st_mtime_ns != modified_ns:
                raise LocalFileError(f"{file.source} changed during the upload. Try again.")
    except OSError as cause:
        raise LocalFileError(f"Cannot read {file.source}: {cause.strerror}") from cause
