"""Read an image from Docker, exporting as little as the cluster's stored blobs allow."""

import contextlib
import gzip
import hashlib
import io
import json
import os
import tempfile
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import IO

from nomadpy.agent.images.saved import (
    UNREADABLE,
    ImageArchive,
    decompressed,
    measure,
)
from nomadpy.api_client.errors import CliError
from nomadpy.local.docker_cli import Docker, LocalImage
from nomadpy.local.image_archive import read_archive
from nomadpy.models.images import DIGEST, MAX_CONFIG_BYTES, MAX_IMAGE_BYTES, Blob
from nomadpy.runtime.printable import one_line
lazy from nomadpy.local.layer_receiver import receive_layers, receive_top_layers

MIN_SKIPPED_BYTES = 16 << 20
"""With less to skip, `docker save` is faster than a push."""
_MAX_REMEMBERED = 200


class ImageExport:
    """Like ImageArchive. Methods raise CliError."""

    def __init__(
        self,
        docker: Docker,
        image: LocalImage,
        stored: Mapping[str, Blob],
        cleanup: contextlib.ExitStack,
        config: bytes = b"",
    ) -> None:
        """stored: the image's blobs that the cluster has, by digest. cleanup: removes the temporary files.

        config: from `equivalent_config`, if it may replace the image's own.
        """
        self._docker, self._image, self._cleanup = docker, image, cleanup
        self._blobs = dict(stored)
        self._files: dict[str, IO[bytes] | gzip.GzipFile] = {}
        self._equivalent = self._add(io.BytesIO(config), MAX_CONFIG_BYTES) if config else None
        known = stored.get(self._equivalent.digest if self._equivalent else "") or stored.get(
            config_digest(image)
        )
        new_layers = set(image.layers) - stored.keys()
        if known is None or new_layers:
            known = self._receive(new_layers)
        self.config = known or self._archive.config
        self.layers = (
            [self._blobs[digest] for digest in image.layers] if known else self._archive.layers
        )
        _remember(image, self.config.digest)

    def open(self, digest: str) -> IO[bytes] | gzip.GzipFile:
        """Return a blob as a seekable file, even one that the cluster turns out to have lost."""
        return self._files.get(digest) or self._archive.open(digest)

    def _receive(self, layers: set[str]) -> Blob | None:
        """Export only these layers. Returns the configuration, or None if the whole image has to be saved."""
        skipped_bytes = sum(blob.size for blob in self._blobs.values())
        # The classic store compresses what it pushes, which is ten times slower than saving it.
        is_mostly_new = not self._image.in_containerd and skipped_bytes < 0.95 * self._image.size
        if not self._docker.ssh_url and (skipped_bytes < MIN_SKIPPED_BYTES or is_mostly_new):
            return None

        def accept(path: Path) -> bool:
            self._add(path.open("rb"), MAX_IMAGE_BYTES)
            return layers <= self._blobs.keys()

        config = self._equivalent
        try:
            if self._image.in_containerd:
                path, files = receive_layers(self._docker, self._image, layers, self._directory)
                config = self._add(path.open("rb"), MAX_CONFIG_BYTES)
                for path in files.values():
                    accept(path)
            elif config and layers:
                receive_top_layers(self._docker, self._image, self._directory, accept)
        except (CliError, *UNREADABLE):
            return None  # Saving works with every daemon, and reports any problem with the image.
        return config if layers <= self._blobs.keys() else None

    def _add(self, source: IO[bytes], limit_bytes: int) -> Blob:
        file = decompressed(self._cleanup.enter_context(source), self._cleanup)
        blob = measure(file, limit_bytes)
        self._files[blob.digest], self._blobs[blob.digest] = file, blob
        return blob

    @cached_property
    def _directory(self) -> Path:
        return Path(
            self._cleanup.enter_context(
                tempfile.TemporaryDirectory(prefix="nomadpy-image-", ignore_cleanup_errors=True)
            )
        )

    @cached_property
    def _archive(self) -> ImageArchive:
        path, image = self._directory / "image.tar", self._image
        # With -o, Docker would also sync the file.
        with path.open("wb") as file:
            self._docker.run("save", *image.selector, "--", image.id, stdout=file, timeout_s=None)
        try:
            return self._cleanup.enter_context(read_archive(path, self._blobs))
        except CliError as error:
            if not (image.in_containerd and isinstance(error.__cause__, KeyError)):
                raise
            name = one_line((image.repo_tags or [image.id])[0])
            raise CliError(
                f"Docker exported {name} without one of its layers. Its containerd image store skips the download "
                "of a layer that another image has in a different compression.\n"
                "Let the nodes pull the image from a registry; for a private one, run `nomadpy registry login`."
            ) from error


def equivalent_config(image: LocalImage) -> bytes:
    """Return a configuration that differs from the image's only in lacking its build history, or b"" if none is needed.

    Docker's classic store releases the original only after it has read every layer.
    """
    # Podman's `docker` command prints IDs without a prefix, and leaves settings out of Config.
    if image.in_containerd or not DIGEST.fullmatch(image.id):
        return b""
    fields = {
        "architecture": image.architecture,
        "variant": image.variant,
        "os": image.os,
        "created": image.created,
        "comment": f"Built as {image.id}",
        # Docker versions differ in which empty settings they list.
        "config": {
            name: value
            for name, value in (image.config or {}).items()
            if value or type(value) is int
        },
        "rootfs": {"type": "layers", "diff_ids": image.layers},
    }
    return json.dumps(
        {name: value for name, value in fields.items() if value != ""}, sort_keys=True
    ).encode()


def config_digest(image: LocalImage) -> str:
    """Return the digest by which the cluster knows an image. The containerd image store reveals it only in an export."""
    with contextlib.suppress(OSError, ValueError):
        if image.in_containerd and DIGEST.fullmatch(digest := _record(image).read_text()):
            return digest
    return image.id


def _remember(image: LocalImage, digest: str) -> None:
    if not image.in_containerd:
        return
    with contextlib.suppress(OSError):
        path = _record(image)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.write_text(digest)
        for old in sorted(path.parent.iterdir(), key=os.path.getmtime)[:-_MAX_REMEMBERED]:
            old.unlink()


def _record(image: LocalImage) -> Path:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    key = repr((image.id, image.architecture, image.layers))
    return Path(cache, "nomadpy/images", hashlib.sha256(key.encode()).hexdigest())
