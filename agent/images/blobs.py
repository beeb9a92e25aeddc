"""A content-addressed directory of blobs, with a subdirectory for each namespace.

A blob gets its final name only after its digest is verified and its data is synced. Namespaces share nothing, so a digest
reveals nothing about another namespace.
"""

import asyncio
import contextlib
import hashlib
import itertools
import shutil
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from nomadpy.models.images import DIGEST, Blob
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    ConflictError,
    CorruptionError,
    InvalidRequestError,
    NotFoundError,
)
from nomadpy.runtime.files.atomic_file import sync_path

log = logs.get(__name__)

READ_BYTES = 256 * 1024
RESERVED_BYTES = 512 << 20
"""Disk space that blobs leave free."""
SPARE_BYTES = (1 << 30, 10 << 30)
"""Copies that nobody is waiting for leave a fifth of the disk free, within these bounds."""
STAGED_SPARE_BYTES = (1 << 30, 5 << 30)
"""Run files leave a tenth of the disk free for images, within these bounds."""
GRACE_S = 120.0
"""How long a blob that no server asked for is kept after its last use, such as during a copy."""
_PARTIAL = ".part"


class _Partial(NamedTuple):
    """The received part of a blob. It does not survive an agent restart.

    hash: computed in a thread while the next chunk arrives. That keeps it off the event loop.
    """

    offset: int
    hash: asyncio.Future[hashlib._Hash]


class Staging:
    """Receives files whose digests are not known in advance. None becomes a blob before `publish`.

    Its methods raise ConflictError for disk errors.
    """

    def __init__(self, prefix: Path, final_path: Callable[[Blob], Path]) -> None:
        self._prefix = prefix
        self._final_path = final_path
        self._blobs: list[Blob] = []
        self._hash = hashlib.sha256()
        self._size = 0

    async def write(self, data: bytes) -> None:
        """Append to the current file."""
        with _disk_errors():
            await asyncio.to_thread(self._append, data)

    def end_file(self) -> Blob:
        """Finish the current file, and start the next."""
        blob = Blob(digest=f"sha256:{self._hash.hexdigest()}", size=self._size)
        self._blobs.append(blob)
        self._hash = hashlib.sha256()
        self._size = 0
        return blob

    async def publish(self) -> list[Blob]:
        """Move the finished files into the store, and return the distinct blobs. An empty file has none."""
        parts = {blob: self._part(number) for number, blob in enumerate(self._blobs) if blob.size}
        with _disk_errors():
            # Syncing can take longer than an unused blob is kept.
            for part in parts.values():
                await asyncio.to_thread(sync_path, part)
            for blob, part in parts.items():
                await asyncio.to_thread(_publish, part, self._final_path(blob))
        return list(parts)

    def discard(self) -> None:
        """Remove what was not published. Blocks."""
        for number in range(len(self._blobs) + 1):
            with contextlib.suppress(OSError):  # Garbage collection tries again.
                self._part(number).unlink()

    def _part(self, number: int) -> Path:
        return self._prefix.with_suffix(f".{number}{_PARTIAL}")

    def _append(self, data: bytes) -> None:
        _require_room_for_run_files(self._prefix.parents[1], len(data))
        _write(self._part(len(self._blobs)), self._size, data, len(data))
        self._hash.update(data)
        self._size += len(data)


class BlobStore:
    """Creates its directory on the first write."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self.root = root
        self._clock = clock
        self._started_s = clock.monotonic()
        self._partials: dict[Path, _Partial] = {}
        self._used_s: dict[Path, float] = {}
        self._locks: weakref.WeakValueDictionary[Path, asyncio.Lock] = weakref.WeakValueDictionary()
        self._stagings: set[Path] = set()
        self._staging_numbers = itertools.count()

    @contextlib.asynccontextmanager
    async def staging(self, namespace: str) -> AsyncIterator[Staging]:
        """Receive run files. What is not published by the end of the block is removed."""
        prefix = self._directory(namespace) / f"staged-{next(self._staging_numbers)}"
        staging = Staging(prefix, lambda blob: self._touch(namespace, blob))
        self._stagings.add(prefix)
        try:
            yield staging
        finally:
            self._stagings.discard(prefix)
            await asyncio.to_thread(staging.discard)

    async def require_room_for_run_files(self, needed_bytes: int) -> None:
        """Raise ConflictError if they would take the space that is kept for images."""
        with _disk_errors():
            await asyncio.to_thread(_require_room_for_run_files, self.root, needed_bytes)

    def offset(self, namespace: str, blob: Blob) -> int:
        """Return how many bytes of a blob are stored, and postpone its removal."""
        path = self._touch(namespace, blob)
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size == blob.size:
                return blob.size
        partial = self._partials.get(_partial_path(path, blob))
        return partial.offset if partial else 0

    def postpone_removal(self, namespace: str, blobs: Iterable[Blob]) -> None:
        """Protect the blobs of an image that the servers do not know yet."""
        for blob in blobs:
            self._touch(namespace, blob)

    async def require_spare(self, needed_bytes: int) -> int:
        """Return how much an optional copy may write. Raises ConflictError if that is less than it needs."""
        directory = self.root if self.root.is_dir() else self.root.parent
        disk, (least, most) = await asyncio.to_thread(shutil.disk_usage, directory), SPARE_BYTES
        reserved_bytes = min(max(disk.total // 5, least), most)
        if disk.free - reserved_bytes < needed_bytes:
            raise ConflictError(
                f"a copy would leave less than {reserved_bytes >> 20} MiB of free disk space",
                status=507,
            )
        return disk.free - reserved_bytes

    async def append(self, namespace: str, blob: Blob, offset: int, data: bytes) -> int:
        """Store `data` if it starts where the stored part ends, and return the new end.

        Raises InvalidRequestError if the blob does not match its size or digest, and ConflictError for disk errors.
        """
        path = self._touch(namespace, blob)
        part = _partial_path(path, blob)
        async with self._locks.setdefault(part, asyncio.Lock()):
            stored = self.offset(namespace, blob)
            if offset != stored or stored == blob.size or not data:
                return stored
            end = offset + len(data)
            if end > blob.size:
                raise InvalidRequestError(f"blob {blob.digest} is larger than {blob.size} bytes")
            # A canceled request must leave the hash for the one that resumes the upload.
            start = await asyncio.shield(self._partials[part].hash) if offset else hashlib.sha256()
            digest = asyncio.get_running_loop().run_in_executor(None, _extended, start, data)
            if end == blob.size:
                # If the last step fails, the blob starts over.
                self._partials.pop(part, None)
                if f"sha256:{(await digest).hexdigest()}" != blob.digest:
                    raise InvalidRequestError(f"the data does not match digest {blob.digest}")
            try:
                await asyncio.to_thread(_write, part, offset, data, blob.size - offset)
                if end == blob.size:
                    await asyncio.to_thread(_publish, part, path)
                    return end
            except OSError as error:
                self._partials.pop(part, None)
                reason = error.strerror or str(error)
                raise ConflictError(f"failed to store a blob: {reason}", status=507) from error
            self._partials[part] = _Partial(end, digest)
            return end

    async def discard_partial(self, namespace: str, blob: Blob) -> None:
        """Make an incomplete blob start over."""
        part = _partial_path(self.path(namespace, blob.digest), blob)
        async with self._locks.setdefault(part, asyncio.Lock()):
            self._partials.pop(part, None)

    async def read(self, namespace: str, blob: Blob, offset: int = 0) -> AsyncIterator[bytes]:
        """Yield a blob's data. Raises NotFoundError.

        A read from the start also verifies the blob. If it is damaged, it is removed, and CorruptionError replaces the
        last chunk.
        """
        path = self._touch(namespace, blob)
        if not 0 <= offset < blob.size or self.offset(namespace, blob) != blob.size:
            raise NotFoundError(f"blob {blob.digest} is not on this node")
        digest = hashlib.sha256()
        for start in range(offset, blob.size, READ_BYTES):
            self._touch(namespace, blob)
            try:
                data = await asyncio.to_thread(_read, path, start)
            except OSError as error:
                raise NotFoundError(f"failed to read {blob.digest}: {error.strerror}") from error
            digest.update(data)
            is_last = start + READ_BYTES >= blob.size
            if is_last and offset == 0 and f"sha256:{digest.hexdigest()}" != blob.digest:
                log.error("removing damaged image blob", path=path)
                await asyncio.to_thread(path.unlink, missing_ok=True)
                raise CorruptionError(
                    f"blob {blob.digest} was damaged on disk and has been removed"
                )
            yield data

    async def files(self) -> list[Path]:
        """List complete and partial blobs."""
        return await asyncio.to_thread(lambda: sorted(self.root.glob("*/*")))

    async def collect(self, retained: Mapping[str, Iterable[str]]) -> None:
        """Remove the files that are neither retained nor recently used. Raises OSError."""
        files = await self.files()
        # A node can have tens of thousands of run files.
        kept = await asyncio.to_thread(self._paths, retained)
        for file in await asyncio.to_thread(lambda: sorted(set(files) - kept)):
            path = file.with_name(file.name.partition(".")[0])
            idle_s = self._clock.monotonic() - self._used_s.get(path, self._started_s)
            is_wanted = path in self._stagings or (path in kept and file in self._partials)
            if not is_wanted and idle_s > GRACE_S:
                self._partials.pop(file, None)
                await asyncio.to_thread(file.unlink, missing_ok=True)
        oldest_s = self._clock.monotonic() - GRACE_S
        self._used_s = {path: used_s for path, used_s in self._used_s.items() if used_s >= oldest_s}

    def _paths(self, digests: Mapping[str, Iterable[str]]) -> set[Path]:
        return {self.path(name, digest) for name in digests for digest in digests[name]}

    def _touch(self, namespace: str, blob: Blob) -> Path:
        path = self.path(namespace, blob.digest)
        self._used_s[path] = self._clock.monotonic()
        return path

    def path(self, namespace: str, digest: str) -> Path:
        """Return where a complete blob is stored. Raises InvalidRequestError."""
        if not DIGEST.fullmatch(digest):
            raise InvalidRequestError("invalid namespace or digest")
        return self._directory(namespace) / digest.removeprefix("sha256:")

    def _directory(self, namespace: str) -> Path:
        if not namespace.replace("-", "a").isalnum():
            raise InvalidRequestError("invalid namespace or digest")
        return self.root / namespace


@contextlib.contextmanager
def _disk_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        reason = error.strerror or str(error)
        raise ConflictError(f"failed to store a file: {reason}", status=507) from error


def _require_room_for_run_files(root: Path, needed_bytes: int) -> None:
    disk = shutil.disk_usage(next(path for path in (root, *root.parents) if path.is_dir()))
    least, most = STAGED_SPARE_BYTES
    reserved_bytes = min(max(disk.total // 10, least), most)
    if disk.free - needed_bytes < reserved_bytes:
        raise OSError(
            f"the node would have less than {reserved_bytes >> 20} MiB of free disk space"
        )


def _partial_path(path: Path, blob: Blob) -> Path:
    # The size is part of the name so that an upload with a wrong size cannot disturb a correct one.
    return path.with_name(f"{path.name}.{blob.size}{_PARTIAL}")


def _extended(start: hashlib._Hash, data: bytes) -> hashlib._Hash:
    digest = start.copy()
    digest.update(data)
    return digest


def _write(part: Path, offset: int, data: bytes, remaining_bytes: int) -> None:
    part.parent.parent.mkdir(mode=0o700, exist_ok=True)
    part.parent.mkdir(mode=0o700, exist_ok=True)
    if shutil.disk_usage(part.parent).free < remaining_bytes + RESERVED_BYTES:
        raise OSError(
            f"the node would have less than {RESERVED_BYTES >> 20} MiB of free disk space"
        )
    with part.open("r+b" if offset else "wb") as file:
        file.seek(offset)
        file.write(data)


def _publish(part: Path, path: Path) -> None:
    sync_path(part)
    part.replace(path)
    for directory in path.parents[:3]:
        sync_path(directory)


def _read(path: Path, offset: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(READ_BYTES)
