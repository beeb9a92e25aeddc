"""Push a local Docker image to the cluster, sending only the blobs that its namespace lacks."""

from __future__ import annotations

import re
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import SteadyReader
from nomadpy.api_client.progress import meter_of
from nomadpy.local.image_archive import ImageArchive, read_archive
from nomadpy.models.images import (
    CHUNK_BYTES,
    MAX_NAME_LENGTH,
    PREFIX,
    Blob,
    BlobProgress,
    ImageManifest,
    PushStatus,
    is_name,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import size

ATTEMPTS = 5
RETRY_S = 1.0
RENEW_S = 300.0
"""How often a long upload repeats its manifest, so that it is not collected as abandoned."""
REPLICATION_S = 300.0
_CLOCK = SystemClock()
_OPERATION = "pushing image"


class PushedImage(NamedTuple):
    """reference: the value for a task's `image`. copies: how many nodes have the image."""

    reference: str
    layers: int
    sent_layers: int
    sent_bytes: int
    copies: int

    @property
    def summary(self) -> str:
        """What was transferred."""
        return f"sent {self.sent_layers} of {self.layers} layers ({size(self.sent_bytes)})"

    @property
    def warning(self) -> str:
        """A warning if the image would not survive the loss of a node, or ""."""
        return "" if self.copies > 1 else "The image is stored on only one node."


def push_image(client: Client, local_tag: str, name: str, *, namespace: str = "") -> PushedImage:
    """Push an image of the local Docker daemon, and wait until it is replicated. Raises CliError.

    name: characters that an image name cannot have are replaced. namespace: overrides the client's.
    """
    meter_of(client.listener).advance(valid_name(name), "exporting the image")
    with tempfile.TemporaryDirectory(prefix="nomadpy-image-") as directory:
        path = Path(directory) / "image.tar"
        command = ["docker", "save", "-o", str(path), "--", _one_image(local_tag)]
        try:
            saved = subprocess.run(command, capture_output=True, text=True, check=False)
        except OSError as error:
            raise CliError(f"Cannot run docker: {error}. Install the Docker CLI.") from error
        if saved.returncode:
            raise CliError(f"Cannot save image {local_tag!r}: {saved.stderr.strip()}")
        return push_archive(client, path, valid_name(name), namespace=namespace)


def push_archive(client: Client, path: Path, name: str, *, namespace: str = "") -> PushedImage:
    """Like `push_image`, for a file that `docker save` wrote."""
    with read_archive(path) as archive:
        return _Upload(client, archive, name, namespace).run()


def valid_name(text: str) -> str:
    """Return `text` if it is a valid image name, and otherwise a similar one."""
    if is_name(text):
        return text
    return re.sub(r"[^a-z0-9]+", "-", text.lower())[:MAX_NAME_LENGTH].strip("-") or "image"


def _one_image(tag: str) -> str:
    """Add the default tag, because `docker save` would otherwise write every tag of the repository."""
    is_exact = ":" in tag.rpartition("/")[2] or re.fullmatch(r"[0-9a-f]{12,64}", tag)
    return tag if is_exact else f"{tag}:latest"


class _Upload:
    def __init__(self, client: Client, archive: ImageArchive, name: str, namespace: str) -> None:
        self._client = client
        self._archive = archive
        self._manifest = ImageManifest(name=name, config=archive.config, layers=archive.layers)
        self._query = {"namespace": namespace} if namespace else {}
        self._sent: dict[str, int] = {}
        self._meter = meter_of(client.listener)
        self._remaining: dict[str, int] = {}
        self._total_bytes = 0

    def run(self) -> PushedImage:
        failures = 0
        while True:
            try:
                status = self._step()
            except ApiError as error:
                # The next manifest request moves the upload to another node if necessary.
                failures += 1
                if error.code < 500 or failures == ATTEMPTS:
                    raise
                time.sleep(RETRY_S)  # noqa: TID251
                continue
            if not status.missing and not status.busy:
                break
        layers = {layer.digest for layer in self._archive.layers}
        self._meter.advance(self._manifest.name, "replicating")
        pushed = PushedImage(
            reference=status.reference,
            layers=len(layers),
            sent_layers=len(layers & self._sent.keys()),
            sent_bytes=sum(self._sent.values()),
            copies=self._wait_for_copies(status),
        )
        self._meter.finish(self._manifest.name, pushed.summary)
        return pushed

    def _step(self) -> PushStatus:
        body = msgspec.to_builtins(self._manifest)
        response = self._client.put("/v1/images", body, self._query, doing=_OPERATION)
        status = msgspec.convert(response, PushStatus)
        deadline_s = _CLOCK.monotonic() + RENEW_S
        blobs = dict.fromkeys((self._archive.config, *self._archive.layers))
        self._remaining = {
            blob.digest: blob.size for blob in blobs if blob.digest in status.missing
        }
        self._total_bytes = max(self._total_bytes, sum(self._remaining.values()), 1)
        for blob in blobs:
            if blob.digest in status.missing:
                self._send(status.reference.removeprefix(PREFIX), blob, deadline_s)
        return status

    def _send(self, image: str, blob: Blob, deadline_s: float) -> None:
        file = self._archive.open(blob.digest)
        # An empty chunk returns the offset at which an interrupted upload resumes.
        offset, data = 0, b""
        while _CLOCK.monotonic() < deadline_s:
            response = self._client.raw(
                "PUT",
                f"/v1/image/{image}/blob/{blob.digest}",
                data=data,
                query={**self._query, "offset": str(offset)},
                headers={"Content-Type": "application/octet-stream"},
            )
            if response.status != 200:
                raise self._client.failed(response, _OPERATION)
            if data:
                self._sent[blob.digest] = self._sent.get(blob.digest, 0) + len(data)
            offset = msgspec.json.decode(response.body, type=BlobProgress).offset
            self._remaining[blob.digest] = blob.size - offset
            done_bytes = self._total_bytes - sum(self._remaining.values())
            text = f"{size(done_bytes)} of {size(self._total_bytes)}"
            self._meter.advance(self._manifest.name, text, done_bytes / self._total_bytes)
            if offset >= blob.size:
                return
            file.seek(offset)
            data = file.read(CHUNK_BYTES)

    def _wait_for_copies(self, status: PushStatus) -> int:
        copies, index, deadline_s = status.copies, 0, _CLOCK.monotonic() + REPLICATION_S
        while copies < status.wanted_copies and _CLOCK.monotonic() < deadline_s:
            query = {
                **self._query,
                "prefix": self._manifest.name,
                "index": str(index),
                "wait": "5s",
            }
            listed, index = SteadyReader(self._client, self._client.warn).get_indexed(
                "/v1/images", query, doing="replicating image"
            )
            copies = sum(
                len(image["Nodes"]) for image in listed if image["Reference"] == status.reference
            )
        return copies
