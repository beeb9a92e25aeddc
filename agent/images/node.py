"""Receive, serve, fetch and collect this node's blobs, which hold images and run files.

Clients have no RPC port, so a server relays each transfer between two of them over their mutual TLS connections.
"""

import asyncio
import json
import re
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from nomadpy.agent.images.archive import load_archive
from nomadpy.agent.images.blobs import BlobStore, Staging
from nomadpy.agent.rpc_registry import Registry
from nomadpy.models.calls.images import (
    BlobChunk,
    BlobRequest,
    ImageBackupRequest,
    ImageSources,
    NodeImagesRequest,
    RegistryLogin,
    SyncResult,
)
from nomadpy.models.images import CHUNK_BYTES, Blob, BlobProgress, Image, LoadPlan
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import images
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    ConflictError,
    CorruptionError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
)

if TYPE_CHECKING:
    from nomadpy.agent.images.backups import ImageBackups

log = logs.get(__name__)

CALL_TIMEOUT_S = 15.0
STALL_S = 10.0
"""A peer that sends nothing for this long is skipped."""
SYNC_S = 10.0
"""How long one sync transfers data before it reports that it is busy."""
AVOID_STALLED_S = 15.0
AVOID_DAMAGED_S = 600.0
COLLECT_S = 60.0
LOGIN_TIMEOUT_S = 5.0
_PLATFORM = re.compile(r"[a-z0-9]{1,20}/[a-z0-9_]{1,20}")


class _RootFS(msgspec.Struct):
    diff_ids: list[str] | None = None


class _Config(msgspec.Struct):
    rootfs: _RootFS
    os: object = ""
    architecture: object = ""


class NodeImages:
    """Makes no calls and creates no files until the node gets its first blob."""

    def __init__(
        self, caller: Caller, root: Path, clock: Clock, credentials: Callable[[], tuple[str, str]]
    ) -> None:
        """credentials: returns the node's ID and secret."""
        self.blobs = BlobStore(root, clock)
        self.backups: Callable[[], ImageBackups | None] = lambda: None
        """Returns None while the node has no backup repository."""
        self._caller = caller
        self._clock = clock
        self._credentials = credentials
        self._written = asyncio.Event()
        # Until when to skip a peer for one digest, or for all ("").
        self._avoided: dict[tuple[str, str], float] = {}
        self._fetching: weakref.WeakValueDictionary[tuple[str, str], asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )

    def serve(self, registry: Registry) -> None:
        """Register this node's methods."""
        registry.register(images.WRITE_BLOB, self.write)
        registry.register(images.READ_CHUNK, self._read_chunk)
        registry.register(images.SYNC, lambda _, sources: self.sync(sources))
        registry.register(images.BACK_UP, self._back_up)
        registry.register_stream(images.READ_BLOB, self.read)

    async def run(self) -> None:
        """Remove the blobs that the servers no longer assign to this node, until canceled."""
        if not self.blobs.root.is_dir():
            await self._written.wait()
        while True:
            await asyncio.sleep(COLLECT_S)
            try:
                if await self.blobs.files():
                    request = self._request()
                    kept = await self._caller.call(
                        images.RETAINED, request, timeout_s=CALL_TIMEOUT_S
                    )
                    await self.blobs.collect(kept.digests)
            except (NomadError, OSError) as error:
                log.warning("failed to collect image blobs", error=str(error))

    async def write(self, _: CallContext, request: BlobRequest) -> BlobProgress:
        """Store an uploaded chunk."""
        end = await self.append(request.namespace, request.blob, request.offset, request.payload)
        return BlobProgress(offset=end)

    async def read(self, _: CallContext, request: BlobRequest, stream: Stream) -> None:
        """Send a blob to a peer."""
        async for data in self.blobs.read(request.namespace, request.blob, request.offset):
            await stream.send(data)
        await stream.finish()

    async def _read_chunk(self, _: CallContext, request: BlobRequest) -> BlobChunk:
        payload = bytearray()
        async for data in self.blobs.read(request.namespace, request.blob, request.offset):
            payload += data
            if len(payload) >= CHUNK_BYTES:
                break
        return BlobChunk(payload=bytes(payload))

    async def sync(self, sources: ImageSources) -> SyncResult:
        """Fetch an image's missing blobs from peers, for about SYNC_S. Raises InvalidRequestError for an invalid image."""
        image = sources.image
        absent = self.absent(image.namespace, image.blobs)
        if absent and image.origin and not sources.restore:
            try:
                await self.blobs.require_spare(sum(blob.size for blob in absent))
            except ConflictError as error:
                return SyncResult(missing=[blob.digest for blob in absent], problem=error.message)
        fetched = await self.fetch(image.namespace, absent, sources.peers)
        if fetched.busy:
            return fetched
        missing = fetched.missing
        problem = fetched.problem
        if missing and sources.restore and (backups := self.backups()) is not None:
            self._written.set()
            restored = await backups.restore(image)
            if not restored.problem:
                return SyncResult(busy=True)
            problem = f"{problem or 'no ready node has a copy'}, and {restored.problem}"
        if missing:
            return SyncResult(missing=missing, problem=problem or "no ready node has a copy")
        config = await self._checked_config(image)
        platform = f"{config.os or 'linux'}/{config.architecture}"
        return SyncResult(platform=platform if _PLATFORM.fullmatch(platform) else "")

    def absent(self, namespace: str, blobs: Iterable[Blob]) -> list[Blob]:
        """Return the blobs that this node lacks, and protect the others from collection."""
        distinct = dict.fromkeys(blobs)
        return [blob for blob in distinct if self.blobs.offset(namespace, blob) != blob.size]

    async def fetch(
        self, namespace: str, blobs: Iterable[Blob], peers: Mapping[str, Sequence[str]]
    ) -> SyncResult:
        """Fetch blobs for about SYNC_S. peers: by digest, the nodes to try in order."""
        now_s = self._clock.monotonic()
        deadline_s = now_s + SYNC_S
        self._avoided = {peer: end_s for peer, end_s in self._avoided.items() if end_s > now_s}
        missing = []
        problem = ""
        for blob in blobs:
            for peer in peers.get(blob.digest, ()):
                if (peer, "") in self._avoided or (peer, blob.digest) in self._avoided:
                    problem = f"a recent transfer from node {peer[:8]} failed"
                    continue
                try:
                    await self._fetch(namespace, blob, peer, deadline_s)
                except TimeoutError:
                    problem = f"node {peer[:8]} stopped sending"
                    self._avoided[peer, ""] = self._clock.monotonic() + AVOID_STALLED_S
                except (CorruptionError, InvalidRequestError) as error:
                    problem = f"node {peer[:8]} has a damaged copy: {error.message}"
                    self._avoided[peer, blob.digest] = self._clock.monotonic() + AVOID_DAMAGED_S
                    await self.blobs.discard_partial(namespace, blob)
                except NomadError as error:
                    problem = f"fetching from node {peer[:8]}: {error.message}"
                else:
                    if self.absent(namespace, [blob]):
                        return SyncResult(busy=True)
                    break
            else:
                missing.append(blob.digest)
        return SyncResult(missing=missing, problem=problem)

    def staging(self, namespace: str) -> AbstractAsyncContextManager[Staging]:
        """Like `BlobStore.staging`, and start collecting blobs."""
        self._written.set()
        return self.blobs.staging(namespace)

    async def login(self, alloc_id: str, image: str) -> RegistryLogin:
        """Return the login that an allocation's namespace has for an image's registry. Raises NomadError."""
        return await self._caller.call(
            images.LOGIN, self._request(alloc_id, image), timeout_s=LOGIN_TIMEOUT_S
        )

    async def needed(self) -> list[tuple[str, str]]:
        """See NeededImagesQuery."""
        reply = await self._caller.call(images.NEEDED, self._request(), timeout_s=CALL_TIMEOUT_S)
        return reply.images

    async def archive(
        self, alloc_id: str, reference: str, tag: str, plan: LoadPlan | None = None
    ) -> AsyncIterator[bytes]:
        """Fetch an image of an allocation's namespace, and return it as input for `docker load`.

        Raises NotFoundError if the namespace has no such image. Other errors may be temporary.
        """
        request = self._request(alloc_id, reference)
        return await self.archive_from(
            lambda: self._caller.call(images.LOCATE, request, timeout_s=CALL_TIMEOUT_S), tag, plan
        )

    async def archive_from(
        self, locate: Callable[[], Awaitable[ImageSources]], tag: str, plan: LoadPlan | None
    ) -> AsyncIterator[bytes]:
        """Like `archive`, for the image that `locate` returns."""
        while True:
            sources = await locate()
            result = await self.sync(msgspec.structs.replace(sources, restore=True))
            if result.missing:
                advice = (
                    "" if sources.image.origin else "; if its nodes are lost, push the image again"
                )
                raise ConflictError(result.problem + advice)
            if not result.busy:
                return load_archive(self.blobs, sources.image, tag, plan or LoadPlan())

    async def _back_up(self, _: CallContext, request: ImageBackupRequest) -> SyncResult:
        if (backups := self.backups()) is None:
            return SyncResult(problem="the node has no backup repository")
        return await backups.back_up(request)

    def _request(self, alloc_id: str = "", reference: str = "") -> NodeImagesRequest:
        node_id, secret_id = self._credentials()
        return NodeImagesRequest(
            node_id=node_id, secret_id=secret_id, alloc_id=alloc_id, reference=reference
        )

    async def append(self, namespace: str, blob: Blob, offset: int, data: bytes) -> int:
        """Like `BlobStore.append`, and start collecting blobs."""
        self._written.set()
        return await self.blobs.append(namespace, blob, offset, data)

    async def _fetch(self, namespace: str, blob: Blob, peer: str, deadline_s: float) -> None:
        """Continue a blob until it is complete or the deadline passes. Raises TimeoutError or NomadError."""
        async with self._fetching.setdefault((namespace, blob.digest), asyncio.Lock()):
            offset = self.blobs.offset(namespace, blob)
            if offset == blob.size or self._clock.monotonic() >= deadline_s:
                return
            request = BlobRequest(node_id=peer, namespace=namespace, blob=blob, offset=offset)
            async with (
                asyncio.timeout(STALL_S) as stall,
                self._caller.open(images.READ_BLOB, request) as stream,
            ):
                while (data := await stream.receive()) is not None:
                    stall.reschedule(None)
                    end = await self.append(namespace, blob, offset, data)
                    offset += len(data)
                    if end != offset or end == blob.size or self._clock.monotonic() >= deadline_s:
                        return
                    stall.reschedule(asyncio.get_running_loop().time() + STALL_S)
            raise NotFoundError(f"blob {blob.digest} ended after {offset} bytes")

    async def _checked_config(self, image: Image) -> _Config:
        """Require the layers that the configuration lists.

        Docker does not read a layer whose digest it already has. Without this check, a configuration could borrow
        another namespace's layers.
        """
        config, *layers = image.blobs
        text = b"".join([data async for data in self.blobs.read(image.namespace, config)])
        try:
            parsed = _parse_config(text)
        except (ValueError, RecursionError) as error:
            raise InvalidRequestError(f"invalid image configuration: {error}") from error
        if (parsed.rootfs.diff_ids or []) != [layer.digest for layer in layers]:
            raise InvalidRequestError(
                "the image's layers differ from rootfs.diff_ids in its configuration; upload the uncompressed layers"
            )
        return parsed


def _parse_config(config: bytes) -> _Config:
    """Raises ValueError."""

    def unambiguous(pairs: list[tuple[str, object]]) -> dict[str, object]:
        # Go matches keys without regard to case and merges duplicates, so Docker could see another list.
        for field in ("rootfs", "diff_ids"):
            keys = [key for key, _ in pairs if key.casefold() == field]
            if len(keys) > 1 or (keys and keys != [field] and field == "diff_ids"):
                raise ValueError(f"ambiguous key {keys[-1]!r}")
        return dict(pairs)

    parsed = json.loads(config, object_pairs_hook=unambiguous)
    return msgspec.convert(parsed, _Config)
