"""A content-addressed directory of blobs, with a subdirectory for each namespace.

A blob gets its final name only after its digest is verified and its data is synced. Namespaces share nothing, so a digest
reveals nothing about another namespace.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import shutil
import weakref
from collections.abc import AsyncIterator, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from nomadpy.models.images import DIGEST, Blob
from nomadpy.runtime import logs
from nomadpy.runtime.atomic_file import sync_path
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    ConflictError,
    CorruptionError,
    InvalidRequestError,
    NotFoundError,
)

log = logs.get(__name__)

READ_BYTES = 256 * 1024
RESERVED_BYTES = 512 << 20
"""Disk space that blobs leave free."""
SPARE_BYTES = (1 << 30, 10 << 30)
"""Copies that nobody is waiting for leave a fifth of the disk free, within these bounds."""
GRACE_S = 120.0
"""How long a blob that no server asked for is kept after its last use, such as during a copy."""
_PARTIAL = ".part"


class _Partial(NamedTuple):
    """The received part of a blob. It does not survive an agent restart.

    hash: computed in a thread while the next chunk arrives. That keeps it off the event loop.
    """

    offset: int
    hash: asyncio.Future[hashlib._Hash]


class BlobStore:
    """Creates its directory on the first write."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self.root = root
        self._clock = clock
        self._started_s = clock.monotonic()
        self._partials: dict[Path, _Partial] = {}
        self._used_s: dict[Path, float] = {}
        self._locks: weakref.WeakValueDictionary[Path, asyncio.Lock] = weakref.WeakValueDictionary()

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
        kept = {self.path(name, digest) for name, digests in retained.items() for digest in digests}
        for file in await self.files():
            path = file.with_name(file.name.partition(".")[0])
            idle_s = self._clock.monotonic() - self._used_s.get(path, self._started_s)
            is_wanted = path in kept and (file == path or file in self._partials)
            if not is_wanted and idle_s > GRACE_S:
                self._partials.pop(file, None)
                await asyncio.to_thread(file.unlink, missing_ok=True)
        oldest_s = self._clock.monotonic() - GRACE_S
        self._used_s = {path: used_s for path, used_s in self._used_s.items() if used_s >= oldest_s}

    def _touch(self, namespace: str, blob: Blob) -> Path:
        path = self.path(namespace, blob.digest)
        self._used_s[path] = self._clock.monotonic()
        return path

    def path(self, namespace: str, digest: str) -> Path:
        """Return where a complete blob is stored. Raises InvalidRequestError."""
        if not DIGEST.fullmatch(digest) or not namespace.replace("-", "a").isalnum():
            raise InvalidRequestError("invalid namespace or digest")
        return self.root / namespace / digest.removeprefix("sha256:")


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
