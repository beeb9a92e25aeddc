"""Upload local directories to the cluster's image store, as images with one layer. Docker is not needed."""

import gzip
import hashlib
import io
import json
import os
import re
import stat
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import IO, cast

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.importers.compose.binds import PLACEHOLDERS
from nomadpy.importers.stack_storage import Tree
from nomadpy.local.images import push_archive
from nomadpy.models.allocations.written_file import (
    WrittenFile,
)
from nomadpy.models.images import DATA_DIRECTORY, MAX_IMAGE_BYTES, PREFIX
from nomadpy.pki import mounted_files
from nomadpy.runtime.archives.tree_digest import EMPTY_CONTENTS, TreeDigest
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.printable import one_line, size
from nomadpy.stacks.apply import PENDING_DIGEST
from nomadpy.stacks.cluster import node_architecture
from nomadpy.stacks.requests import create_namespace

MAX_ENTRIES = 500_000
WHITEOUT = ".wh."
"""In an image layer, a name with this prefix deletes a file instead of creating one."""
SECRET_NAME = re.compile(
    r"\.env|\.htpasswd|id_(rsa|ecdsa|ed25519)|.*\.(key|p12|pfx|jks)|.*(?<!pub)(?<!public)key\d*\.pem",
    re.IGNORECASE,
)
_ROOT = DATA_DIRECTORY.lstrip("/")


class DataImages:
    """See `Uploader`. While `dry_run` is set, nothing is sent. is_read_only: later uploads are only looked up."""

    def __init__(self, client: Client, namespace: str, *, is_read_only: bool = False) -> None:
        self.dry_run = False
        self._is_read_only = is_read_only
        self._client, self._namespace = client, namespace
        self.trees: dict[str, Tree] = {}
        self.uploads: dict[str, str] = {}
        self._contents: dict[str, str] = {}

    def scan(self, path: str) -> Tree:
        """See `Uploader`."""
        if path not in self.trees:
            self.trees[path], self._contents[path] = _scan(path)
        return self.trees[path]

    def contents(self, path: str) -> str:
        """See `Comparer.local_contents`."""
        self.scan(path)
        return self._contents[path]

    def upload(self, path: str, *, encrypt: bool = False) -> str:
        """See `Uploader`. Raises CliError.

        The image is named after the contents, so that a new checkout with other timestamps reuses it.
        """
        digest = self.scan(path).digest
        name = mounted_files.name_for(digest) if encrypt else f"files-{digest}"
        if self.dry_run:
            return name
        listed = readable(self._client, "/v1/images", namespace=self._namespace, prefix=name) or ()
        ready = [image for image in listed if image["Status"] == "ready"]
        if ready:
            self.uploads[path] = max(ready, key=lambda image: len(image["Jobs"]))["Reference"]
        elif self._is_read_only:
            self.uploads[path] = f"{PREFIX}{name}@{PENDING_DIGEST}"
        else:
            key = mounted_files.key_for(digest)
            write = (
                partial(write_sealed_layer, path, key) if encrypt else partial(write_layer, path)
            )
            self.uploads[path] = self.upload_layer(name, path, write)
        return self.uploads[path]

    def upload_layer(self, name: str, source: str, write: Callable[[IO[bytes]], None]) -> str:
        """Upload the tar archive that `write` produces, and return the image's reference. Raises CliError."""
        if create_namespace(self._client, self._namespace):
            self._client.report(
                f'Created namespace "{self._namespace}"', "namespace", self._namespace
            )
        with tempfile.TemporaryDirectory(prefix="nomadpy-data-") as directory:
            archive = Path(directory, "image.tar")
            try:
                with tempfile.TemporaryFile(dir=directory) as layer:
                    write(layer)
                    _write_image(archive, layer, node_architecture(self._client))
            except OSError as error:
                raise CliError(
                    f"Cannot pack {source}: {error}. Stop whatever writes to it, and check that "
                    "TMPDIR has space for twice its size."
                ) from error
            pushed = push_archive(self._client, archive, name, namespace=self._namespace)
        self._client.report(
            one_line(f"Uploaded {source} (sent {size(pushed.sent_bytes)} of new layers)"),
            "image",
            name,
        )
        return pushed.reference


def scan(path: str) -> Tree:
    """Describe a directory or file by its names, owners, modes and contents."""
    return _scan(path)[0]


def _scan(path: str) -> tuple[Tree, str]:
    """Also return its contents. A directory with only placeholders has none, because a clone of ignored files looks like that."""
    entries, total_bytes, digest = [], 0, TreeDigest()
    try:
        for name, file, status in _walk(path) if exists(path) else ():
            entries.append((name, file, status))
            total_bytes += status.st_size
            if total_bytes > MAX_IMAGE_BYTES or len(entries) > MAX_ENTRIES:
                return Tree(
                    problem=f"it exceeds {size(MAX_IMAGE_BYTES)} or {MAX_ENTRIES} files"
                ), ""
            if os.path.basename(name).startswith(WHITEOUT):
                return Tree(problem=f"Docker reserves names that start with {WHITEOUT}: {file}"), ""
        if PLACEHOLDERS.issuperset(name for name, _, _ in entries if name):
            is_emptied = [name for name, _, _ in entries] == [""]
            return Tree(), EMPTY_CONTENTS if is_emptied else ""
        for name, file, status in entries:
            _add_entry(digest, name, file, status)
    except OSError as error:
        return Tree(problem=f"{error.filename}: {error.strerror}"), ""
    secrets = (name for name, _, _ in entries if SECRET_NAME.fullmatch(os.path.basename(name)))
    return Tree(digest.exact, total_bytes, secret=next(secrets, "")), digest.contents


def write_layer(path: str, layer: IO[bytes]) -> None:
    """Write a tar archive that keeps owners, modes, times and links, as a bind mount shows them."""
    with tarfile.open(fileobj=layer, mode="w") as archive:
        for name, file, _ in _walk(path):
            archive.add(file, f"{_ROOT}/{name}".rstrip("/"), recursive=False)


def write_sealed_layer(path: str, key: str, layer: IO[bytes]) -> None:
    """Write a tar archive whose only file is the encrypted result of `write_layer`."""
    with tempfile.TemporaryFile() as sealed:
        with tempfile.TemporaryFile() as packed:
            # The upload cannot compress encrypted data.
            with gzip.GzipFile(fileobj=packed, mode="wb", compresslevel=1, mtime=0) as plain:
                write_layer(path, cast("IO[bytes]", plain))
            packed.seek(0)
            iv = SystemEntropy().token_bytes(mounted_files.IV_BYTES)
            mounted_files.encrypt(key, iv, packed, sealed)
        info = tarfile.TarInfo(mounted_files.SEALED_FILE)
        info.size = sealed.tell()
        sealed.seek(0)
        with tarfile.open(fileobj=layer, mode="w") as archive:
            archive.addfile(info, sealed)


def write_file_layer(name: str, file: WrittenFile, layer: IO[bytes]) -> None:
    """Like `write_layer`, for a file that a service has written."""
    info, content = tarfile.TarInfo(f"{_ROOT}/{name}"), file.content or b""
    info.uid, info.gid, info.mode, info.size = file.user, file.group, file.mode, len(content)
    with tarfile.open(fileobj=layer, mode="w") as archive:
        archive.addfile(info, io.BytesIO(content))


def _walk(path: str) -> Iterator[tuple[str, str, os.stat_result]]:
    """Yield relative names, paths and metadata. Sockets, pipes and devices hold no data, and are skipped."""
    pending = [("" if os.path.isdir(path) else os.path.basename(path), os.path.realpath(path))]
    while pending:
        name, file = pending.pop()
        status = os.lstat(file)
        if stat.S_IFMT(status.st_mode) in (stat.S_IFDIR, stat.S_IFREG, stat.S_IFLNK):
            yield name, file, status
        if stat.S_ISDIR(status.st_mode):
            children = sorted(os.listdir(file), reverse=True)
            pending += [
                (os.path.join(name, child), os.path.join(file, child)) for child in children
            ]


def _add_entry(digest: TreeDigest, name: str, file: str, status: os.stat_result) -> None:
    if stat.S_ISDIR(status.st_mode):
        digest.add_directory(name, status)
    elif stat.S_ISLNK(status.st_mode):
        digest.add_link(name, status, os.readlink(file))
    else:
        with open(file, "rb") as opened:
            digest.add_file(name, status, opened)


def _write_image(path: Path, layer: IO[bytes], architecture: str) -> None:
    """Write what `docker save` would."""
    digest = hashlib.sha256()
    layer.seek(0)
    while chunk := layer.read(1 << 20):
        digest.update(chunk)
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest.hexdigest()}"]}
    config = {"architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs}
    manifest = [{"Config": "config.json", "Layers": ["layer.tar"]}]
    members: dict[str, IO[bytes]] = {
        "manifest.json": io.BytesIO(json.dumps(manifest).encode()),
        "config.json": io.BytesIO(json.dumps(config).encode()),
        "layer.tar": layer,
    }
    with tarfile.open(path, "w") as archive:
        for name, file in members.items():
            info = tarfile.TarInfo(name)
            info.size = file.seek(0, io.SEEK_END)
            file.seek(0)
            archive.addfile(info, file)
