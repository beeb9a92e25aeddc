"""Resolve, fetch and export the images of releases, which the servers request without starting a task."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import IO, Any

from nomadpy.agent.drivers.base import DriverError, Preparing
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.image.auth import find_header, login_advice, namespace_auth
from nomadpy.agent.drivers.docker.image.images import Images, image_name
from nomadpy.agent.drivers.docker.image.registry import (
    Lookup,
    RegistryError,
    download_blob,
    resolve_tag,
    with_details,
)
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig
from nomadpy.models.calls.images import NodeTagRequest
from nomadpy.models.image_pins import ImagePin, TagResult
from nomadpy.models.images import DIGEST
from nomadpy.models.registries import is_rejection, is_valid_image, parse_image


class DockerReleases:
    """See `ReleaseEngine`."""

    def __init__(self, engine: DockerEngine, images: Images, policy: DockerPolicy) -> None:
        self._engine, self._images, self._policy = engine, images, policy

    async def resolve(self, request: NodeTagRequest, preparing: Preparing) -> TagResult:
        """See `ReleaseEngine`."""
        query, name = request.query, image_name(request.query.tag)
        if not is_valid_image(parse_image(name)):
            raise DriverError("that is not a valid image name")
        if request.alloc_ids:
            return await self._running(request, name)
        cached = None if query.refresh else await self._engine.image(name)
        if cached is not None and not _registry_digest(name, cached):
            return _local(cached)
        header = await self._auth_header(name, preparing)
        architecture = "" if request.digest_only else (await self._engine.version())["Arch"]
        lookup = Lookup(query.tag, parse_image(name), header, architecture, query.known)
        try:
            return TagResult(pins=[await resolve_tag(lookup, await self._engine.info())])
        except RegistryError as error:
            if error.recoverable and not request.digest_only:
                # If the daemon fails too, the first error explains more.
                with contextlib.suppress(DriverError):
                    if DIGEST.fullmatch(digest := await self._engine.remote_digest(name, header)):
                        return TagResult(pins=[ImagePin(tag=query.tag, digest=digest)])
            if is_rejection(error.message):
                advice = login_advice(name, request.namespace)
                raise DriverError(f"{error.message}. {advice}") from error
            raise

    @contextlib.asynccontextmanager
    async def fetched(
        self, namespace: str, reference: str, preparing: Preparing
    ) -> AsyncIterator[tuple[str, int]]:
        """See `ReleaseEngine`."""
        config = DockerTaskConfig(image=reference, image_pull_timeout="1h")
        image = await self._images.ensure_exact(reference, namespace, config, preparing)
        try:
            yield image, int((await self._engine.image(image) or {}).get("Size") or 0)
        finally:
            self._images.release(image)

    async def save(self, image: str, file: IO[bytes], limit_bytes: int) -> None:
        """See `ReleaseEngine`."""
        async with contextlib.aclosing(self._engine.save(image)) as chunks:
            async for chunk in chunks:
                if file.tell() + len(chunk) > limit_bytes:
                    raise DriverError(f"the image's archive exceeds {limit_bytes >> 20} MiB")
                await asyncio.to_thread(file.write, chunk)

    async def download(
        self, reference: str, digest: str, file: IO[bytes], limit_bytes: int, preparing: Preparing
    ) -> None:
        """See `ReleaseEngine`."""
        lookup = Lookup(
            reference, parse_image(reference), await self._auth_header(reference, preparing)
        )
        await download_blob(lookup, await self._engine.info(), digest, file, limit_bytes)

    async def _auth_header(self, name: str, preparing: Preparing) -> str:
        config = DockerTaskConfig(image=name, auth=await namespace_auth(name, preparing))
        return await find_header(name, config, self._policy.auth, preparing)

    async def _running(self, request: NodeTagRequest, name: str) -> TagResult:
        """A task that is between two attempts has no container, and ran the node's cached image."""
        pins = []
        for alloc_id in request.alloc_ids:
            try:
                image = (await self._engine.inspect(f"{request.query.task}-{alloc_id}"))["Image"]
            except EngineError as error:
                if error.answer_status != 404:
                    raise
                image = name
            if details := await self._engine.image(image):
                if not (digest := _registry_digest(name, details)):
                    return _local(details)
                pin = ImagePin(tag=request.query.tag, digest=digest, adopted=True)
                created, config = details.get("Created") or "", details.get("Config") or {}
                pins.append(with_details(pin, created, config))
        return TagResult(pins=pins)


def _local(image: dict[str, Any]) -> TagResult:
    described = with_details(ImagePin(tag="", digest=""), "", image.get("Config") or {})
    problem = "the node's image did not come from a registry"
    return TagResult(problem=problem, is_local=True, volumes=described.volumes)


def _registry_digest(name: str, image: dict[str, Any]) -> str:
    """Return the digest under which an inspected image was pulled from the repository of `name`, or ""."""
    wanted = parse_image(name)
    if "@" in name:
        return wanted.version
    for known in map(parse_image, image.get("RepoDigests") or ()):
        if known[:2] == wanted[:2]:
            return known.version
    # In the containerd image store, an image loses its names when its tag moves, but its ID is the digest.
    has_layer_paths = bool((image.get("GraphDriver") or {}).get("Data"))
    return "" if has_layer_paths or image.get("RepoTags") else str(image["Id"])
