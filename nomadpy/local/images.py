"""Push a local Docker image to the cluster, sending only the blobs that its namespace lacks."""

import contextlib
import hashlib
import re
import threading
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import msgspec

from nomadpy.agent.images.saved import ImageArchive
from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.progress import meter_of
from nomadpy.local.docker_cli import Docker, LocalImage
from nomadpy.local.image_archive import read_archive
from nomadpy.local.image_export import ImageExport, config_digest, equivalent_config
from nomadpy.local.parallel import Cancellation
from nomadpy.models.image_pins import TagQueries, TagQuery, TagResult
from nomadpy.models.images import (
    CHUNK_BYTES,
    MAX_NAME_LENGTH,
    PREFIX,
    Blob,
    BlobProgress,
    ImageManifest,
    ImageTarget,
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
FAST_LINK_BYTES_PER_S = 30 << 20
"""Above this rate, compressing a chunk takes longer than sending it. A slow CPU lowers the threshold."""
_TRIAL_CHUNKS = 4
_MAX_NODES = 20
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


class BlobClaims:
    """Lets one of several concurrent pushes export and send what they share, such as a base image. Thread-safe."""

    def __init__(self) -> None:
        self._claimed: set[str] = set()
        self._released = threading.Condition()
        self.pushed: dict[tuple[str, ...], list[Blob]] = {}
        """The blobs of each pushed image, by the digests that were looked up for it. Another name for it needs no lookup."""

    @contextlib.contextmanager
    def claim(self, digests: set[str]) -> Iterator[bool]:
        """Yield True while holding these digests. If another push has any of them, wait for it and yield False."""
        with self._released:
            if is_free := self._claimed.isdisjoint(digests):
                self._claimed |= digests
            else:
                self._released.wait_for(lambda: self._claimed.isdisjoint(digests))
        try:
            yield is_free
        finally:
            if is_free:
                with self._released:
                    self._claimed -= digests
                    self._released.notify_all()


def push_image(client: Client, local_tag: str, name: str, *, namespace: str = "") -> PushedImage:
    """Push an image of the local Docker daemon, and wait until it is replicated. Raises CliError.

    name: characters that an image name cannot have are replaced. namespace: overrides the client's.
    """
    docker = Docker()
    target = look_up(client, namespace) or ImageTarget()
    image = docker.image(local_tag, next(iter(target.architectures.get("", ())), ""))
    if image is None:
        raise CliError(
            f"Cannot save image {local_tag!r}: Docker has no such image. See `docker images`."
        )
    return push_local(client, docker, image, name, namespace=namespace, keeps_digest=True)


def push_local(
    client: Client,
    docker: Docker,
    image: LocalImage,
    name: str,
    *,
    namespace: str = "",
    keeps_digest: bool = False,
    claims: BlobClaims | None = None,
) -> PushedImage:
    """Like `push_image`, for an inspected image. keeps_digest: even if that takes a full export."""
    meter_of(client.listener).advance(valid_name(name), "exporting the image")
    config = b"" if keeps_digest else equivalent_config(image)
    digests = [config_digest(image), f"sha256:{hashlib.sha256(config).hexdigest()}", *image.layers]
    claims, key = claims or BlobClaims(), tuple(digests)
    while True:
        docker.cancellation.check()
        blobs = (
            claims.pushed.get(key) or (look_up(client, namespace, digests) or ImageTarget()).blobs
        )
        stored = {blob.digest: blob for blob in blobs}
        with contextlib.ExitStack() as cleanup:
            missing = set(image.layers) - stored.keys()
            if cleanup.enter_context(claims.claim(missing)):
                export = ImageExport(docker, image, stored, cleanup, config)
                name = valid_name(name)
                pushed = _Upload(client, export, name, namespace, docker.cancellation).run()
                claims.pushed[key] = [export.config, *export.layers]
                return pushed


def look_up(client: Client, namespace: str, digests: Sequence[str] = ()) -> ImageTarget | None:
    """Return what a namespace has and needs, or None if the servers are too old to tell. Raises CliError."""
    query = {"namespace": namespace} if namespace else {}
    try:
        response = client.put(
            "/v1/images/lookup", {"Digests": digests}, query, doing="looking up images"
        )
    except ApiError:
        return None  # Any other cause also fails the upload or the deployment that follows.
    return msgspec.convert(response, ImageTarget)


def nodes_can_pull(client: Client, namespace: str, image: str) -> bool:
    """Whether a node finds an image in its registry, with the namespace's login. Raises CliError."""
    body = msgspec.to_builtins(TagQueries(tags=[TagQuery(tag=image, refresh=True)]))
    try:
        [result] = client.put("/v1/images/resolve", body, {"namespace": namespace})
    except ApiError:
        return False
    return bool(msgspec.convert(result, TagResult).pins)


def node_architectures(client: Client) -> dict[str, list[str]]:
    """Like `ImageTarget.architectures`, from a sample of the nodes that the token can read. Raises CliError."""
    pools = defaultdict[str, Counter[str]](Counter)
    with contextlib.suppress(ApiError):
        for stub in [stub for stub in client.get("/v1/nodes") if stub["Status"] == "ready"][
            :_MAX_NODES
        ]:
            pools[stub["NodePool"]][_architecture_of(client, stub["ID"])] += 1
    pools[""] = pools["default"]
    return {
        pool: [name for name, _ in counts.most_common() if name] for pool, counts in pools.items()
    }


def running_architecture(client: Client, namespace: str, name: str) -> str:
    """Return the architecture of the newest image of this name that a job uses, or "". Raises CliError."""
    query = {"namespace": namespace}
    with contextlib.suppress(ApiError):
        listed = client.get("/v1/images", {**query, "prefix": name})
        if used := [image for image in listed if image["Name"] == name and image["Jobs"]]:
            image = max(used, key=lambda image: image["PushTime"])
            if platform := image.get("Platform"):
                return str(platform).partition("/")[2]
            for alloc in client.get(f"/v1/job/{escaped(image['Jobs'][0])}/allocations", query):
                if alloc["ClientStatus"] == "running":
                    return _architecture_of(client, alloc["NodeID"])
    return ""


def _architecture_of(client: Client, node_id: str) -> str:
    return str((client.get(f"/v1/node/{node_id}")["Attributes"] or {}).get("cpu.arch", ""))


def push_archive(client: Client, path: Path, name: str, *, namespace: str = "") -> PushedImage:
    """Like `push_image`, for a file that `docker save` wrote."""
    with read_archive(path) as archive:
        return _Upload(client, archive, name, namespace, Cancellation()).run()


class StoredImage:
    """An image in a cluster's store, whose blobs are downloaded as they are read. Members raise CliError."""

    def __init__(self, client: Client, namespace: str, reference: str) -> None:
        self._client = client
        self._query = {"namespace": namespace}
        self._path = f"/v1/image/{reference.removeprefix(PREFIX)}"
        document = client.get(self._path, self._query, doing=f"reading image {reference}")
        manifest = msgspec.convert(document, ImageManifest)
        self.name = manifest.name
        self.config = manifest.config
        self.layers = manifest.layers

    def open(self, digest: str) -> _RemoteBlob:
        """Return a blob as a file. One read returns at most CHUNK_BYTES."""
        [blob] = {blob for blob in (self.config, *self.layers) if blob.digest == digest}
        return _RemoteBlob(self._client, f"{self._path}/blob/{digest}", self._query, blob.size)

    def volumes(self) -> tuple[str, ...]:
        """Return its VOLUME paths."""
        file = self.open(self.config.digest)
        text = b"".join(iter(lambda: file.read(CHUNK_BYTES), b""))
        try:
            declared = (msgspec.json.decode(text).get("config") or {}).get("Volumes")
            return tuple(sorted(declared or ()))
        except (msgspec.DecodeError, AttributeError, TypeError) as error:
            raise CliError(f"The configuration of image {self.name} is invalid.") from error

    def copy_to(self, target: Client, namespace: str) -> PushedImage:
        """Upload the blobs that another namespace or cluster lacks. Its nodes verify their digests."""
        return _Upload(target, self, self.name, namespace, Cancellation()).run()


class _RemoteBlob:
    def __init__(self, client: Client, path: str, query: dict[str, str], size_bytes: int) -> None:
        self._client = client
        self._path = path
        self._query = query
        self._size_bytes = size_bytes
        self._offset = 0

    def seek(self, offset: int) -> None:
        self._offset = offset

    def read(self, max_bytes: int) -> bytes:
        if self._offset >= self._size_bytes:
            return b""
        query = {**self._query, "offset": str(self._offset)}
        response = self._client.raw("GET", self._path, query=query)
        if response.status != 200:
            raise self._client.failed(response, "downloading an image")
        data = response.body[:max_bytes]
        self._offset += len(data)
        return data


def valid_name(text: str) -> str:
    """Return `text` if it is a valid image name, and otherwise a similar one."""
    if is_name(text):
        return text
    return re.sub(r"[^a-z0-9]+", "-", text.lower())[:MAX_NAME_LENGTH].strip("-") or "image"


class _Compression:
    """Compresses chunks until the link proves to be faster than the compressor.

    A compressed chunk understates a link's speed, because the server spends time on inflating it. So whenever one is sent
    faster than it was compressed, up to a limit, an uncompressed one follows as a trial.
    """

    def __init__(self) -> None:
        self._is_fast_link = self._is_trial_due = False
        self._trials = 0
        self._bytes_per_s = float(FAST_LINK_BYTES_PER_S)

    def pack(self, data: bytes) -> bytes | None:
        """Return a chunk in gzip format, or None to send it as it is."""
        if self._is_trial_due and self._trials < _TRIAL_CHUNKS:
            self._is_trial_due, self._trials = False, self._trials + 1
            return None
        if self._is_fast_link:
            return None
        # With wall time, one stall would turn compression off for a slow link.
        began_s = time.thread_time()
        packed = zlib.compress(data, 4, wbits=31)
        if len(data) == CHUNK_BYTES and (cpu_s := time.thread_time() - began_s) > 0:
            self._bytes_per_s = min(FAST_LINK_BYTES_PER_S, len(data) / cpu_s)
        return packed if len(packed) < 0.95 * len(data) else None

    def observe(self, data_bytes: int, sent_bytes: int, elapsed_s: float) -> None:
        """Record how long a chunk took to send."""
        compressible_bytes = self._bytes_per_s * elapsed_s
        self._is_fast_link |= sent_bytes > compressible_bytes
        self._is_trial_due |= data_bytes > compressible_bytes


class _Upload:
    def __init__(
        self,
        client: Client,
        archive: ImageArchive | ImageExport | StoredImage,
        name: str,
        namespace: str,
        cancellation: Cancellation,
    ) -> None:
        self._client, self._cancellation = client, cancellation
        self._archive = archive
        self._manifest = ImageManifest(name=name, config=archive.config, layers=archive.layers)
        self._query = {"namespace": namespace} if namespace else {}
        self._sent: dict[str, int] = {}
        self._meter = meter_of(client.listener)
        self._remaining: dict[str, int] = {}
        self._total_bytes = 0
        self._compression = _Compression()

    def run(self) -> PushedImage:
        failures = 0
        while True:
            try:
                status = self._step()
            except ApiError as error:
                # The next manifest request moves the upload to another node if necessary.
                failures += 1
                if error.is_rejection or failures == ATTEMPTS:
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
        self._cancellation.check()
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

        def read(offset: int) -> tuple[bytes, bytes | None]:
            file.seek(offset)
            data = file.read(CHUNK_BYTES)
            return data, self._compression.pack(data)

        # An empty chunk returns the offset at which an interrupted upload resumes.
        offset = self._put(image, blob, 0, b"", None) if blob.size > CHUNK_BYTES else 0
        with ThreadPoolExecutor(1) as reader:
            chunk = reader.submit(read, offset)
            while offset < blob.size and _CLOCK.monotonic() < deadline_s:
                data, packed = chunk.result()
                if not data:
                    raise CliError(
                        f"The exported layer {blob.digest} is incomplete. Build or pull the image again."
                    )
                end = offset + len(data)
                chunk = reader.submit(read, end)
                if (offset := self._put(image, blob, offset, data, packed)) != end:
                    chunk = reader.submit(read, offset)

    def _put(self, image: str, blob: Blob, offset: int, data: bytes, packed: bytes | None) -> int:
        """Send a chunk, and return where the next one starts."""
        self._cancellation.check()
        body, began_s = packed or data, _CLOCK.monotonic()
        response = self._client.raw(
            "PUT",
            f"/v1/image/{image}/blob/{blob.digest}",
            data=body,
            query={**self._query, "offset": str(offset)},
            headers={"Content-Type": "application/octet-stream"}
            | ({"Content-Encoding": "gzip"} if packed else {}),
        )
        if response.status != 200:
            raise self._client.failed(response, _OPERATION)
        self._compression.observe(len(data), len(body), _CLOCK.monotonic() - began_s)
        if data:
            self._sent[blob.digest] = self._sent.get(blob.digest, 0) + len(data)
        offset = msgspec.json.decode(response.body, type=BlobProgress).offset
        self._remaining[blob.digest] = blob.size - offset
        done_bytes = self._total_bytes - sum(self._remaining.values())
        text = f"{size(done_bytes)} of {size(self._total_bytes)}"
        self._meter.advance(self._manifest.name, text, done_bytes / self._total_bytes)
        return offset

    def _wait_for_copies(self, status: PushStatus) -> int:
        copies, index, deadline_s = status.copies, 0, _CLOCK.monotonic() + REPLICATION_S
        while copies < status.wanted_copies and _CLOCK.monotonic() < deadline_s:
            self._cancellation.check()
            query = {
                **self._query,
                "prefix": self._manifest.name,
                "index": str(index),
                "wait": "5s",
            }
            listed, index = RetryingReader(self._client, self._client.warn).get_indexed(
                "/v1/images", query, doing="replicating image"
            )
            copies = sum(
                len(image["Nodes"]) for image in listed if image["Reference"] == status.reference
            )
        return copies
