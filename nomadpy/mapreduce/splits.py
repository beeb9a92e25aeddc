"""Split input files at line boundaries, and read them as Hadoop's text input format does."""

import bz2
import codecs
import glob
import gzip
import lzma
import os
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.mapreduce.worker.protocol import CHUNK_BYTES, chunks_of
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.files.presence import is_file

MAX_SPLITS = 10_000
_UNPACK: dict[str, Callable[[Path], Any]] = {".gz": gzip.open, ".bz2": bz2.open, ".xz": lzma.open}
_UNSUPPORTED_FORMATS = {
    codecs.BOM_UTF16_LE: "it is UTF-16 or UTF-32. Convert it to UTF-8 with iconv",
    codecs.BOM_UTF16_BE: "it is UTF-16. Convert it to UTF-8 with iconv",
    codecs.BOM_UTF32_BE: "it is UTF-32. Convert it to UTF-8 with iconv",
    b"\x1f\x8b": "it is compressed with gzip. Add .gz to its name",
    b"\xfd7zXZ": "it is compressed with xz. Add .xz to its name",
    b"BZh91AY&SY": "it is compressed with bzip2. Add .bz2 to its name",
    b"\x28\xb5\x2f\xfd": "it is compressed with zstd. Decompress it first",
    b"PK\x03\x04": "it is a zip archive. Extract it first",
}


class Split(NamedTuple):
    """A byte range of a file. `modified_ns` is the file's modification time when it was split."""

    path: Path
    start: int
    length: int
    modified_ns: int


def input_files(names: Iterable[str]) -> list[Path]:
    """Expand names, patterns and directories to unique files. Raises InvalidRequestError, OSError."""
    files: dict[Path, Path] = {}
    for name in names:
        matches = [name] if os.path.lexists(name) else sorted(glob.glob(name))
        if not matches:
            raise InvalidRequestError(f'The input "{name}" does not match any local file.')
        for match in matches:
            for path in _files_below(Path(match), set()):
                files.setdefault(path.resolve(), path)
    return list(files.values())


def _files_below(path: Path, visited: set[Path]) -> Iterator[Path]:
    if is_file(path):
        yield path
    elif path.is_dir():
        # A symlink may point to an ancestor directory.
        if path.resolve() in visited:
            return
        visited.add(path.resolve())
        for entry in sorted(path.iterdir()):
            if not entry.name.startswith(("_", ".")):
                yield from _files_below(entry, visited)
    else:
        raise InvalidRequestError(
            f"The input {path} is not a regular file, so retries could not reread it. Save it to disk first."
        )


def cut(files: Iterable[Path], split_bytes: int) -> list[Split]:
    """Split at the first line end after `split_bytes`. A compressed file is one split, and an empty file has none."""
    splits: list[Split] = []
    for path in files:
        for split in _cut_file(path, split_bytes):
            if split.start == 0:
                next(read(split), b"")  # Reject binary files before workers start.
            splits.append(split)
            if len(splits) > MAX_SPLITS:
                raise InvalidRequestError(
                    f"The input has more than {MAX_SPLITS:,} splits. Increase -split-size, or combine small files."
                )
    return splits


def _cut_file(path: Path, split_bytes: int) -> Iterator[Split]:
    status = path.stat()
    step = status.st_size if path.suffix.lower() in _UNPACK else split_bytes
    with path.open("rb") as file:
        start = 0
        while start < status.st_size:
            file.seek(min(start + step, status.st_size) - 1)
            while (rest := file.readline(CHUNK_BYTES)) and not rest.endswith(b"\n"):
                continue
            end = file.tell() if rest else status.st_size
            yield Split(path, start, end - start, status.st_mtime_ns)
            start = end


def read(split: Split) -> Iterator[bytes]:
    """Yield the split's decompressed text, without a byte order mark and with LF line endings. Raises InvalidRequestError."""
    first, after_return = split.start == 0, False
    try:
        for chunk in _chunks(split):
            text = _start_of_text(chunk) if first else chunk
            text = text.removeprefix(b"\n") if after_return else text
            first, after_return = False, chunk.endswith(b"\r")
            yield text.replace(b"\r\n", b"\n").replace(b"\r", b"\n")
        if split.path.stat().st_mtime_ns != split.modified_ns:
            raise ValueError("it changed during the run. Use a copy")
    except (OSError, EOFError, ValueError, zlib.error, lzma.LZMAError) as cause:
        raise InvalidRequestError(f"Cannot read the input {split.path}: {cause}.") from cause


def _chunks(split: Split) -> Iterator[bytes]:
    if unpack := _UNPACK.get(split.path.suffix.lower()):
        with unpack(split.path) as file:
            yield from iter(lambda: file.read(CHUNK_BYTES), b"")
    else:
        with split.path.open("rb") as file:
            file.seek(split.start)
            yield from chunks_of(file, split.length)


def _start_of_text(chunk: bytes) -> bytes:
    for signature, reason in _UNSUPPORTED_FORMATS.items():
        if chunk.startswith(signature):
            raise ValueError(reason)
    if chunk[:64].count(0) >= 24:
        raise ValueError("it is binary, or UTF-16 without a BOM. Convert it to UTF-8")
    return chunk.removeprefix(codecs.BOM_UTF8)
