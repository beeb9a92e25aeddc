"""Read the output of `docker save`, in its legacy or OCI layout. Nothing is extracted to disk."""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import io
import tarfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.models.images import (
    CHUNK_BYTES,
    MAX_CONFIG_BYTES,
    MAX_IMAGE_BYTES,
    MAX_LAYERS,
    Blob,
)

MAX_MEMBERS = 10_000
_GZIP = b"\x1f\x8b"
_ZSTD = b"\x28\xb5\x2f\xfd"
_UNREADABLE = (
    OSError,
    EOFError,
    KeyError,
    ValueError,
    OverflowError,
    RecursionError,
    tarfile.TarError,
    zlib.error,
)


class _Entry(msgspec.Struct, rename="pascal"):
    """An image in manifest.json, which both layouts have."""

    config: str
    layers: list[str] | None = None


class ImageArchive:
    """One image's blobs. Layers are decompressed, because nodes identify them by their uncompressed digest."""

    def __init__(self, archive: tarfile.TarFile) -> None:
        self._archive = archive
        self._members: dict[str, str] = {}
        if any(count >= MAX_MEMBERS for count, _ in enumerate(archive)):
            raise ValueError(f"it has more than {MAX_MEMBERS} files")
        text = self._open("manifest.json").read(MAX_CONFIG_BYTES)
        entries = msgspec.json.decode(text, type=list[_Entry])
        if len(entries) != 1:
            raise ValueError(f"it has {len(entries)} images; save exactly one")
        layers = entries[0].layers or []
        if len(layers) > MAX_LAYERS:
            raise ValueError(f"it has {len(layers)} layers, but the limit is {MAX_LAYERS}")
        self.config = self._measure(entries[0].config, MAX_CONFIG_BYTES)
        self.layers: list[Blob] = []
        for name in layers:
            remaining = MAX_IMAGE_BYTES - sum(layer.size for layer in self.layers)
            self.layers.append(self._measure(name, remaining))

    def open(self, digest: str) -> IO[bytes] | gzip.GzipFile:
        """Return a blob as a seekable file."""
        return self._open(self._members[digest])

    def _open(self, name: str) -> IO[bytes] | gzip.GzipFile:
        # Links, which the legacy layout uses for repeated layers, resolve only within the archive.
        file = self._archive.extractfile(name)
        if file is None:
            raise ValueError(f"{name[:100]!r} is not a file")
        magic = file.read(len(_ZSTD))
        file.seek(0, io.SEEK_SET)
        if magic == _ZSTD:
            raise ValueError("zstd layers are not supported; build with gzip or no compression")
        return gzip.GzipFile(fileobj=file, mode="rb") if magic.startswith(_GZIP) else file

    def _measure(self, name: str, limit_bytes: int) -> Blob:
        file, digest, size = self._open(name), hashlib.sha256(), 0
        while data := file.read(CHUNK_BYTES):
            digest.update(data)
            size += len(data)
            if size > limit_bytes:
                raise ValueError(
                    f"the limits are {MAX_IMAGE_BYTES >> 30} GiB of layers and {MAX_CONFIG_BYTES >> 20} MiB of configuration"
                )
        blob = Blob(digest=f"sha256:{digest.hexdigest()}", size=size)
        self._members[blob.digest] = name
        return blob


@contextlib.contextmanager
def read_archive(path: Path) -> Iterator[ImageArchive]:
    """Open an uncompressed archive and hash its blobs. Raises CliError."""
    with contextlib.ExitStack() as stack:
        try:
            archive = ImageArchive(stack.enter_context(tarfile.open(path, "r:")))
        except _UNREADABLE as error:
            raise CliError(
                f"Cannot read the image archive {path}: {error}\nCreate it with `docker save -o FILE IMAGE`."
            ) from error
        yield archive
