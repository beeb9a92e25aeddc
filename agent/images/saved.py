"""Read the output of `docker save`, in its legacy or OCI layout. Only zstd layers are extracted to disk."""

import contextlib
import gzip
import hashlib
import io
import tarfile
import tempfile
import zlib
from collections.abc import Iterator, Mapping
from compression import zstd
from typing import IO

import msgspec

from nomadpy.models.images import (
    CHUNK_BYTES,
    DIGEST,
    MAX_CONFIG_BYTES,
    MAX_IMAGE_BYTES,
    MAX_LAYERS,
    Blob,
)

MAX_MEMBERS = 10_000
_GZIP = b"\x1f\x8b"
_ZSTD = b"\x28\xb5\x2f\xfd"
UNREADABLE = (
    OSError,
    EOFError,
    KeyError,
    ValueError,
    OverflowError,
    RecursionError,
    tarfile.TarError,
    zlib.error,
    zstd.ZstdError,
)


class _Entry(msgspec.Struct, rename="pascal"):
    """An image in manifest.json, which both layouts have."""

    config: str
    layers: list[str] | None = None


class _RootFS(msgspec.Struct):
    diff_ids: list[str]


class _Config(msgspec.Struct):
    rootfs: _RootFS


class ImageArchive:
    """One image's blobs. Layers are decompressed, because nodes identify them by their uncompressed digest."""

    def __init__(
        self,
        archive: tarfile.TarFile,
        known: Mapping[str, Blob] | None = None,
        cleanup: contextlib.ExitStack | None = None,
    ) -> None:
        """known: layers that need not be read, by digest. cleanup: closes temporary files.

        With `known`, the archive is Docker's own output, so an uncompressed layer is not hashed either: the configuration
        has its digest. The node that receives it verifies it.
        """
        self._cleanup = cleanup or contextlib.ExitStack()
        self._files: dict[str, IO[bytes] | gzip.GzipFile] = {}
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
        digests = [""] * len(layers)
        if known is not None:
            digests = msgspec.json.decode(
                self.open(self.config.digest).read(), type=_Config
            ).rootfs.diff_ids
        for name, digest in zip(layers, digests, strict=True):
            if known and digest in known:
                self._members[digest] = name
                self.layers.append(known[digest])
                continue
            remaining = MAX_IMAGE_BYTES - sum(layer.size for layer in self.layers)
            is_plain = name == f"blobs/{digest.replace(':', '/')}" or name.endswith("/layer.tar")
            if digest and is_plain and not isinstance(file := self._open(name), gzip.GzipFile):
                size = file.seek(0, io.SEEK_END)
                if size <= remaining:
                    self._members[digest] = name
                    self.layers.append(Blob(digest=digest, size=size))
                    continue
            self.layers.append(self._measure(name, remaining))

    def open(self, digest: str) -> IO[bytes] | gzip.GzipFile:
        """Return a blob as a seekable file."""
        return self._open(self._members[digest])

    def _open(self, name: str) -> IO[bytes] | gzip.GzipFile:
        if name not in self._files:
            # Links, which the legacy layout uses for repeated layers, resolve only within the archive.
            file = self._archive.extractfile(name)
            if file is None:
                raise ValueError(f"{name[:100]!r} is not a file")
            self._files[name] = decompressed(file, self._cleanup)
        self._files[name].seek(0)
        return self._files[name]

    def _measure(self, name: str, limit_bytes: int) -> Blob:
        blob = measure(self._open(name), limit_bytes)
        self._members[blob.digest] = name
        return blob


def missing_blobs(file: IO[bytes]) -> list[str]:
    """Return the digests of the blobs that an archive lists but lacks. Raises UNREADABLE.

    With the containerd image store, Docker does not download a layer that another image has already unpacked. It then exports
    none of the image's blobs, and reports no error.
    """
    file.seek(0)
    with tarfile.open(fileobj=file, mode="r:") as archive:
        text = (archive.extractfile("manifest.json") or io.BytesIO()).read(MAX_CONFIG_BYTES)
        (entry,) = msgspec.json.decode(text, type=list[_Entry])
        absent = {entry.config, *(entry.layers or ())}.difference(archive.getnames())
    digests = (name.removeprefix("blobs/").replace("/", ":") for name in sorted(absent))
    return list(filter(DIGEST.fullmatch, digests))


def append_blob(file: IO[bytes], digest: str, blob: IO[bytes]) -> None:
    """Add a blob, up to its current position, to an archive. Raises UNREADABLE."""
    member = tarfile.TarInfo(f"blobs/{digest.replace(':', '/')}")
    member.size = blob.tell()
    blob.seek(0)
    file.seek(0)
    with tarfile.open(fileobj=file, mode="a") as archive:
        archive.addfile(member, blob)


def decompressed(file: IO[bytes], cleanup: contextlib.ExitStack) -> IO[bytes] | gzip.GzipFile:
    """Return the contents of a plain, gzip or zstd file as a seekable file. Raises UNREADABLE."""
    magic = file.read(len(_ZSTD))
    file.seek(0, io.SEEK_SET)
    if magic != _ZSTD:
        return gzip.GzipFile(fileobj=file, mode="rb") if magic.startswith(_GZIP) else file
    plain = cleanup.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
    with zstd.ZstdFile(file) as reader:
        for data in _chunks(reader, MAX_IMAGE_BYTES):
            plain.write(data)
    plain.seek(0)
    return plain


def measure(file: IO[bytes] | gzip.GzipFile, limit_bytes: int) -> Blob:
    """Hash a file. Raises UNREADABLE."""
    digest = hashlib.sha256()
    for data in _chunks(file, limit_bytes):
        digest.update(data)
    return Blob(digest=f"sha256:{digest.hexdigest()}", size=file.tell())


def _chunks(file: IO[bytes] | io.BufferedIOBase, limit_bytes: int) -> Iterator[bytes]:
    while data := file.read(CHUNK_BYTES):
        limit_bytes -= len(data)
        if limit_bytes < 0:
            raise ValueError(
                f"the limits are {MAX_IMAGE_BYTES >> 30} GiB of layers and {MAX_CONFIG_BYTES >> 20} MiB of configuration"
            )
        yield data
