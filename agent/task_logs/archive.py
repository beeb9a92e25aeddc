"""Write and read the ZIP file that holds one garbage-collected allocation's logs.

    manifest.json               the Manifest
    logs/<task>.<kind>.<n>      a log file, or its end
    times/<task>.<kind>.<n>     its time index

Files keep their numbers and offsets, so a reader's position stays valid when the logs move here. All functions block.
"""

import contextlib
import errno
import io
import os
import zipfile
import zlib
from collections.abc import Iterator
from typing import IO, NamedTuple

import msgspec

from nomadpy.agent.drivers.supervisor.time_index import MARK_BYTES
from nomadpy.agent.task_logs.sources import LogFiles, Segment, Source, read_at, streams_of

MAX_FILES_PER_STREAM = 1000
_MANIFEST = "manifest.json"
_BLOCK = 1024 * 1024
_COMPRESSION_LEVEL = 1


class ArchivedFile(msgspec.Struct, frozen=True, kw_only=True):
    """A log file of `size` bytes, of which the archive holds those from `start` on."""

    number: int
    start: int
    size: int
    modified_ns: int


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """An archive's contents. `first_ns` and `last_ns` enclose its timestamps.

    retained_ns: when it was written. It increases strictly from one archive of a node to the next.
    """

    source: Source
    retained_ns: int
    first_ns: int
    last_ns: int
    files: dict[str, list[ArchivedFile]]


class Found(NamedTuple):
    """A readable log file."""

    name: str
    number: int
    segment: Segment


def readable_files(source: Source, files: LogFiles) -> list[Found]:
    """Open the newest files of every stream, without links and special files. Raises OSError."""
    readable = []
    for stream in streams_of(source):
        for number in files.numbers(stream.name)[-MAX_FILES_PER_STREAM:]:
            try:
                readable.append(Found(stream.name, number, files.open(stream.name, number)))
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.ENOENT, errno.ELOOP, errno.EACCES):
                    raise
    return readable


def shares(sizes: dict[str, int], limit: int) -> dict[str, int]:
    """Divide a limit evenly among streams. What a small stream does not need goes to the larger ones."""
    allotted = {}
    for position, (name, size) in enumerate(sorted(sizes.items(), key=lambda item: item[::-1])):
        allotted[name] = min(size, limit // (len(sizes) - position))
        limit -= allotted[name]
    return allotted


def private_file(path: str, flags: int) -> int:
    """An opener that creates files only the agent can read."""
    return os.open(path, flags, 0o600)


def write(
    path: str, source: Source, found: list[Found], *, max_bytes: int, retained_ns: int
) -> Manifest:
    """Atomically write the newest `max_bytes` of the logs, counted before compression. Raises OSError."""
    sizes = dict.fromkeys((log_file.name for log_file in found), 0)
    for log_file in found:
        sizes[log_file.name] += log_file.segment.size
    remaining = shares(sizes, max_bytes)
    files: dict[str, list[ArchivedFile]] = {}
    times: list[int] = []
    temporary = f"{path}.new"
    try:
        with open(temporary, "wb", opener=private_file) as file:
            with zipfile.ZipFile(
                file, "w", zipfile.ZIP_DEFLATED, compresslevel=_COMPRESSION_LEVEL
            ) as out:
                for log_file in reversed(found):
                    keep = min(log_file.segment.size, remaining[log_file.name])
                    remaining[log_file.name] -= keep
                    if keep or not log_file.segment.size:
                        files.setdefault(log_file.name, []).insert(
                            0, _copy(out, log_file, keep, times)
                        )
                manifest = Manifest(
                    source=source,
                    retained_ns=retained_ns,
                    first_ns=min(times, default=0),
                    last_ns=max(times, default=0),
                    files=files,
                )
                out.writestr(_MANIFEST, msgspec.json.encode(manifest))
            file.flush()
            os.fsync(file.fileno())
        os.rename(temporary, path)
    except BaseException:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise
    return manifest


def _copy(out: zipfile.ZipFile, log_file: Found, keep: int, times: list[int]) -> ArchivedFile:
    """Copy the last `keep` bytes of a file and its time index. Adds the extremes of its timestamps to `times`."""
    segment = log_file.segment
    size, modified_ns = segment.size, segment.modified_ns
    start = size - keep
    if start:
        # Begin with a whole line, if there is one.
        start += max(segment.read(start - 1, min(keep, _BLOCK)).find(b"\n"), 0)
    offset = start
    with out.open(f"logs/{log_file.name}.{log_file.number}", "w", force_zip64=True) as member:
        while offset < size and (data := segment.read(offset, min(_BLOCK, size - offset))):
            member.write(data)
            offset += len(data)
    marked = False
    with out.open(f"times/{log_file.name}.{log_file.number}", "w", force_zip64=True) as member:
        while marks := segment.read_marks(_BLOCK):
            member.write(marks)
            marked = True
            stamps = [
                int.from_bytes(marks[at + 8 : at + MARK_BYTES], "little")
                for at in range(0, len(marks), MARK_BYTES)
            ]
            times += min(stamps), max(stamps)
    if keep and not marked:
        times.append(modified_ns)
    return ArchivedFile(number=log_file.number, start=start, size=offset, modified_ns=modified_ns)


class ArchiveFiles:
    """The LogFiles in an archive."""

    def __init__(self, path: str) -> None:
        """Raises FileNotFoundError, or another OSError if the archive is corrupt."""
        with _as_os_errors():
            self._zip = zipfile.ZipFile(_DetachedFile(path))
            self.manifest = msgspec.json.decode(self._zip.read(_MANIFEST), type=Manifest)

    def numbers(self, name: str) -> list[int]:
        """See LogFiles."""
        return [file.number for file in self.manifest.files.get(name, [])]

    def open(self, name: str, number: int) -> Segment:
        """See LogFiles."""
        for file in self.manifest.files.get(name, []):
            if file.number == number:
                with _as_os_errors():
                    log = self._zip.open(f"logs/{name}.{number}")
                    return _ArchivedSegment(file, log, self._zip.open(f"times/{name}.{number}"))
        raise FileNotFoundError(errno.ENOENT, "not retained", f"{name}.{number}")

    def looks_idle(self, name: str, number: int, size: int) -> bool:  # noqa: ARG002 - an archive is read only once
        """See LogFiles."""
        return False


class _ArchivedSegment:
    def __init__(self, file: ArchivedFile, log: IO[bytes], marks: IO[bytes]) -> None:
        self.start, self.size, self.modified_ns = file.start, file.size, file.modified_ns
        self._log = log
        self._marks = marks

    def read(self, offset: int, count: int) -> bytes:
        with _as_os_errors():
            # Seeking would decompress 16 MiB at a time.
            while (behind := offset - self.start - self._log.tell()) > 0:
                if not self._log.read(min(behind, _BLOCK)):
                    break
            return self._log.read(count)

    def read_marks(self, count: int) -> bytes:
        with _as_os_errors():
            return self._marks.read(count)


class _DetachedFile(io.RawIOBase):
    """A read-only file that is open only during each read."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._size = os.stat(path).st_size
        self._offset = 0

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: self._size}
        if origins[whence] + offset < 0:
            raise OSError(errno.EINVAL, "the archive is corrupt")
        self._offset = origins[whence] + offset
        return self._offset

    def read(self, size: int = -1) -> bytes:
        remaining = max(self._size - self._offset, 0)
        data = read_at(self._path, self._offset, remaining if size < 0 else min(size, remaining))
        self._offset += len(data)
        return data


@contextlib.contextmanager
def _as_os_errors() -> Iterator[None]:
    try:
        yield
    except (zipfile.BadZipFile, zlib.error, EOFError, KeyError, ValueError, RuntimeError) as cause:
        raise OSError(errno.EBADMSG, "the archive is corrupt") from cause
