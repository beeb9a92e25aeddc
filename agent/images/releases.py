"""Serve the leader's requests about the images of releases: resolve a tag, fetch an image in advance, or copy it into the blob store."""

import asyncio
import contextlib
import tarfile
import tempfile
from collections.abc import AsyncIterator
from typing import IO

from nomadpy.agent.drivers.base import Driver, ReleaseEngine, ServesReleases
from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.images.saved import UNREADABLE, ImageArchive, append_blob, missing_blobs
from nomadpy.agent.rpc_registry import Registry
from nomadpy.models.calls.images import (
    ImageFetchRequest,
    ImageFetchResult,
    ImageSources,
    NodeTagRequest,
    RegistryLogin,
)
from nomadpy.models.image_pins import TagResult
from nomadpy.models.images import CHUNK_BYTES, MAX_IMAGE_BYTES, Blob, LoadPlan
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import images
from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import ConflictError, NomadError, NotFoundError

log = logs.get(__name__)

RESOLVE_TIMEOUT_S = 20.0
_MAX_PROBLEM_LENGTH = 1000


class ReleaseImages:
    """Fetches or copies one image at a time, so that the node's tasks keep most of its disk bandwidth."""

    def __init__(self, store: NodeImages, docker: Driver | None) -> None:
        self._store, self._docker = store, docker if isinstance(docker, ServesReleases) else None
        if self._docker:
            self._docker.keep_images(store.needed)
        self._fetching = asyncio.Lock()

    def serve(self, registry: Registry) -> None:
        """Register this node's methods."""
        registry.register(images.RESOLVE_ON_NODE, self._resolve)
        registry.register(images.FETCH, self._fetch)

    def _engine(self) -> ReleaseEngine:
        if self._docker is None:
            raise NotFoundError("the node has no docker driver")
        return self._docker.release_engine()

    async def _resolve(self, _: CallContext, request: NodeTagRequest) -> TagResult:
        try:
            async with asyncio.timeout(RESOLVE_TIMEOUT_S):
                return await self._engine().resolve(request, _Supplied(self._store, request.login))
        except TimeoutError:
            return TagResult(problem=f"the lookup timed out after {RESOLVE_TIMEOUT_S:g} seconds")
        except NomadError as error:
            return TagResult(problem=error.message[:_MAX_PROBLEM_LENGTH])

    async def _fetch(self, _: CallContext, request: ImageFetchRequest) -> ImageFetchResult:
        supplied = _Supplied(self._store, request.login, request.sources)
        try:
            async with self._fetching:
                # The blobs and the unpacked image are on the disk at the same time.
                needed_bytes = 2 * request.sources.image.size if request.sources else 0
                await self._store.blobs.require_spare(needed_bytes)
                fetch = self._engine().fetched(request.namespace, request.reference, supplied)
                async with fetch as (image, size_bytes):
                    if not request.store:
                        return ImageFetchResult()
                    return ImageFetchResult(blobs=await self._copy(request, image, size_bytes))
        except (NomadError, OSError) as error:
            return ImageFetchResult(problem=without_errno(error)[:_MAX_PROBLEM_LENGTH])

    async def _copy(self, request: ImageFetchRequest, image: str, size_bytes: int) -> list[Blob]:
        store, limit_bytes = self._store.blobs, min(MAX_IMAGE_BYTES, request.limit_bytes)
        if size_bytes > limit_bytes:
            raise ConflictError(f"the image exceeds the limit of {limit_bytes >> 20} MiB")
        # Docker stages its own copy of the archive while it sends this one.
        spare_bytes = await store.require_spare(2 * size_bytes)
        with tempfile.TemporaryFile(dir=store.root.parent) as file:
            await self._engine().save(image, file, spare_bytes)
            try:
                for digest in await asyncio.to_thread(missing_blobs, file):
                    await self._download_into(file, request, digest)
                return await self._store_archive(request.namespace, file)
            except UNREADABLE as error:
                raise ConflictError(f"Docker's export of the image is unusable: {error}") from error

    async def _download_into(
        self, archive: IO[bytes], request: ImageFetchRequest, digest: str
    ) -> None:
        store, supplied = self._store.blobs, _Supplied(self._store, request.login)
        with tempfile.TemporaryFile(dir=store.root.parent) as blob:
            limit_bytes = await store.require_spare(0) // 2
            await self._engine().download(request.reference, digest, blob, limit_bytes, supplied)
            await asyncio.to_thread(append_blob, archive, digest, blob)

    async def _store_archive(self, namespace: str, file: IO[bytes]) -> list[Blob]:
        store = self._store.blobs
        file.seek(0)
        with tarfile.open(fileobj=file, mode="r:") as tar, contextlib.ExitStack() as cleanup:
            archive = await asyncio.to_thread(ImageArchive, tar, {}, cleanup)
            blobs = [archive.config, *archive.layers]
            await store.require_spare(sum(blob.size for blob in set(blobs)))
            for blob in blobs:
                source = archive.open(blob.digest)
                while (offset := store.offset(namespace, blob)) < blob.size:
                    await asyncio.to_thread(source.seek, offset)
                    if not (data := await asyncio.to_thread(source.read, CHUNK_BYTES)):
                        raise EOFError(f"{blob.digest} is truncated")
                    await self._store.append(namespace, blob, offset, data)
                    store.postpone_removal(namespace, blobs)
        return blobs


class _Supplied:
    """A driver's `Preparing` without a task. The leader's request has what the driver would otherwise query."""

    def __init__(
        self, store: NodeImages, login: RegistryLogin, sources: ImageSources | None = None
    ) -> None:
        self._store, self._login, self._sources = store, login, sources

    def tell(self, message: str) -> None:
        log.debug("fetching a release's image", progress=message)

    async def variable(self, path: str) -> dict[str, str]:
        raise NotFoundError(f'only a task can read the variable "{path}"')

    async def registry_login(self, _image: str) -> RegistryLogin:
        return self._login

    async def image_archive(self, reference: str, tag: str) -> AsyncIterator[bytes]:
        return await self.partial_archive(reference, tag, LoadPlan())

    async def partial_archive(
        self, reference: str, tag: str, plan: LoadPlan
    ) -> AsyncIterator[bytes]:
        async def locate() -> ImageSources:
            if self._sources is None:
                raise NotFoundError(f"the cluster has no copy of {reference}")
            return self._sources

        return await self._store.archive_from(locate, tag, plan)
