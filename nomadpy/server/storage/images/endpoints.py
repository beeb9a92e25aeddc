"""Image.*: push, list and delete images, and tell clients where they are.

Servers store no blobs. They relay each uploaded chunk to the node that the image's row names.
"""

import functools

import msgspec

from nomadpy.feature_state.images import (
    IMAGES,
    ImageDelete,
    ImagePush,
    ImageUpdate,
    in_namespace,
    jobs_by_reference,
)
from nomadpy.models import calls
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls.images import (
    BlobChunk,
    BlobRequest,
    ImageChunk,
    ImageLookupRequest,
    ImagePushRequest,
    ImageSources,
    NodeImagesRequest,
    RegistryLogin,
    RetainedBlobs,
    SyncResult,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.image_pins import pins_of
from nomadpy.models.images import (
    MAX_LAYERS,
    PREFIX,
    Blob,
    BlobProgress,
    Image,
    ImageManifest,
    ImageStub,
    ImageTarget,
    PushStatus,
    images_of,
    parse_reference,
)
from nomadpy.models.registries import LOGINS, registry_of_path
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import images
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    UnreachableError,
)
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.storage.blob_store import COPIES
from nomadpy.server.storage.images import decide
from nomadpy.server.storage.images.platforms import pool_architectures
from nomadpy.server.storage.images.releases import stack_jobs, stored_image
from nomadpy.server.storage.images.rules import check_manifest, not_pushed
from nomadpy.server.storage.images.variables import registry_login
from nomadpy.server.storage.run_files.decide import retained_by
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values

PUSH_ATTEMPTS = 3
SYNC_TIMEOUT_S = 25.0
"""All attempts must fit in the timeout of a slow call."""


class Images:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        self._keyring = services.keyring
        register = services.router.register
        register(images.LIST, self.list)
        register(images.LOOKUP, self.lookup)
        register(images.LOGIN, self.login)
        register(images.PUSH, self.push)
        register(images.UPLOAD, self.upload)
        register(images.MANIFEST, self.manifest)
        register(images.DOWNLOAD, self.download)
        register(images.DELETE, self.delete)
        register(images.LOCATE, self.locate)
        register(images.RETAINED, self.retained)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List images by namespace, name and digest."""
        visible, prefix = visible_to(context, request.options), request.options.prefix

        def read(snapshot: Snapshot) -> Found:
            jobs = functools.cache(functools.partial(_users, snapshot))
            earlier = decide.rollback_origins(snapshot)
            stubs = [
                _stub(
                    snapshot, row, jobs(row.namespace).get(row.origin or row.reference, []), earlier
                )
                for row in values(snapshot.rows(IMAGES))
                if visible.shows(row) and row.name.startswith(prefix)
            ]
            return Found(index=snapshot.table_index(IMAGES.name), value=stubs)

        return await self._queries.answer(request.options, [("table", IMAGES.name)], read)

    async def lookup(self, _: CallContext, request: ImageLookupRequest) -> Answer:
        """Tell a builder what it can skip and what to build for. Tokens that deploy often cannot read nodes."""
        if len(request.digests) > 2 * MAX_LAYERS:
            raise InvalidRequestError(f"a lookup can have at most {2 * MAX_LAYERS} digests")
        await self._queries.consistent()
        snapshot, namespace, digests = (
            self._core.snapshot(),
            request.options.namespace,
            set(request.digests),
        )
        stored = (image for image in in_namespace(snapshot, namespace) if image.complete)
        blobs = {blob: None for image in stored for blob in image.blobs if blob.digest in digests}
        target = ImageTarget(
            blobs=[*blobs],
            architectures=pool_architectures(snapshot, namespace),
            registries=[
                registry_of_path(row.path) for row in snapshot.variables(namespace, LOGINS)
            ],
        )
        return written(target)

    async def login(self, _: CallContext, request: NodeImagesRequest) -> RegistryLogin:
        """Return the login for an image's registry, in the namespace of one of the node's live allocations."""
        await self._queries.consistent()
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        if alloc is None or alloc.node_id != request.node_id or client_terminal(alloc):
            raise NotFoundError(f"allocation {request.alloc_id[:36]} is not on this node")
        return registry_login(snapshot, self._keyring, alloc.namespace, request.reference)

    async def push(self, _: CallContext, request: ImagePushRequest) -> Answer:
        """Start or resume an upload, and report the missing blobs. When none is missing, the image is complete."""
        core, manifest = self._core, request.manifest
        check_manifest(manifest)
        image, result = await self._receive(
            Image(
                namespace=request.options.namespace,
                name=manifest.name,
                blobs=(manifest.config, *manifest.layers),
                push_time=core.clock.now_ns(),
            )
        )
        if not result.missing and not result.busy:
            # Recording it for an image that is already in use would change the jobs at their next registration.
            is_recorded = not image.complete
            await core.propose(
                ImageUpdate(
                    key=image.key,
                    create_index=image.create_index,
                    added=image.upload_node,
                    platform=result.platform if is_recorded else "",
                )
            )
        snapshot = core.snapshot()
        stored = decide.NamespaceImages(snapshot, image.namespace)
        status = PushStatus(
            reference=image.reference,
            missing=result.missing,
            busy=result.busy,
            copies=len(stored.copies(_find(snapshot, image.namespace, image.reference))),
            wanted_copies=min(COPIES, len(stored.usable)),
        )
        return written(status, snapshot.index)

    async def _receive(self, image: Image) -> tuple[Image, SyncResult]:
        """Assign the upload to the best node that responds, which fetches what the namespace already has."""
        core = self._core
        stored = decide.NamespaceImages(core.snapshot(), image.namespace)
        targets = stored.targets(core.snapshot().rows(IMAGES).get(image.key) or image)
        problem = "no ready client in the namespace's node pools supports images"
        for node_id in targets[:PUSH_ATTEMPTS]:
            assigned = msgspec.structs.replace(image, upload_node=node_id)
            await core.propose(
                ImagePush(image=assigned, limit_bytes=core.settings.image_limit_mb << 20)
            )
            row = _find(core.snapshot(), image.namespace, image.reference)
            try:
                result = await self._router.call(
                    images.SYNC, stored.sources(row, node_id), timeout_s=SYNC_TIMEOUT_S
                )
            except InvalidRequestError:
                raise
            except NomadError as error:
                problem = error.message
            else:
                return msgspec.structs.replace(row, upload_node=node_id), result
        raise ConflictError(f"no node can store the image: {problem}", status=503)

    async def upload(self, _: CallContext, request: ImageChunk) -> Answer:
        """Append a chunk to a blob, if it starts where the stored part ends."""
        await self._queries.consistent()
        image = _find(self._core.snapshot(), request.options.namespace, PREFIX + request.image)
        blob = _blob_of(image, request.digest)
        if not image.upload_node:
            # Another push of the same image has finished.
            return written(BlobProgress(offset=blob.size))
        write = BlobRequest(
            node_id=image.upload_node,
            namespace=image.namespace,
            blob=blob,
            offset=request.offset,
            payload=request.payload,
        )
        try:
            return written(await self._router.call(images.WRITE_BLOB, write))
        except (NotFoundError, UnreachableError) as error:
            raise ConflictError(f"{error.message}; push the image again", status=503) from error

    async def manifest(self, _: CallContext, request: calls.Read) -> Answer:
        """Return an image's blobs."""

        def read(snapshot: Snapshot) -> Found:
            image = _find(snapshot, request.options.namespace, PREFIX + request.id)
            config, *layers = image.blobs
            manifest = ImageManifest(name=image.name, config=config, layers=layers)
            return Found(index=image.modify_index, value=manifest)

        return await self._queries.answer(request.options, [("table", IMAGES.name)], read)

    async def download(self, _: CallContext, request: ImageChunk) -> BlobChunk:
        """Return the chunk of a blob that starts at an offset, from the first node that can read it."""
        await self._queries.consistent()
        snapshot = self._core.snapshot()
        image = _find(snapshot, request.options.namespace, PREFIX + request.image)
        blob = _blob_of(image, request.digest)
        if not 0 <= request.offset < blob.size:
            raise InvalidRequestError(f"offset must be between 0 and {blob.size - 1}")
        problem = "no ready node stores it"
        for node_id in decide.ready_nodes(snapshot, image)[:PUSH_ATTEMPTS]:
            read = BlobRequest(
                node_id=node_id, namespace=image.namespace, blob=blob, offset=request.offset
            )
            try:
                return await self._router.call(images.READ_CHUNK, read, timeout_s=SYNC_TIMEOUT_S)
            except NomadError as error:
                problem = error.message
        raise ConflictError(f"cannot read image {image.reference}: {problem}", status=503)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete an image that no job uses."""
        snapshot = self._core.snapshot()
        image = _find(snapshot, request.options.namespace, PREFIX + request.id)
        if job_id := decide.running_job(snapshot, image):
            raise ConflictError(
                f'image {image.reference} is used by job "{job_id}"; purge the job first if you no longer need it or its history'
            )
        if image.origin and (jobs := _users(snapshot, image.namespace).get(image.origin)):
            raise ConflictError(
                f'image {image.reference} is the copy of a registry image that job "{jobs[0]}" runs; '
                "to do without it, deploy the stack with `x-nomadpy-copy-images: false` first"
            )
        command = ImageDelete(key=image.key, modify_index=image.modify_index)
        return await commit(self._core, command, request.options)

    async def locate(self, _: CallContext, request: NodeImagesRequest) -> ImageSources:
        """Return the sources of an image in the namespace of one of the node's allocations."""
        await self._queries.consistent()
        snapshot = self._core.snapshot()
        node = known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        if alloc is None or alloc.node_id != request.node_id:
            raise NotFoundError(f"allocation {request.alloc_id[:36]} is not on this node")
        image = stored_image(snapshot, (alloc.namespace, request.reference), node)
        if image is None:
            raise NotFoundError(not_pushed(request.reference, alloc.namespace))
        return decide.NamespaceImages(snapshot, image.namespace).sources(image, request.node_id)

    async def retained(self, _: CallContext, request: NodeImagesRequest) -> RetainedBlobs:
        """Return the blobs of the images and run files that a node stores, receives or runs."""
        await self._queries.consistent()
        snapshot, node_id = self._core.snapshot(), request.node_id
        known_node(snapshot, node_id, request.secret_id)
        running = {
            (alloc.namespace, reference)
            for alloc in snapshot.allocs_by_node(node_id)
            if alloc.job is not None and not client_terminal(alloc)
            for reference in images_of(alloc.job)
        }
        digests: dict[str, set[str]] = {}
        for image in values(snapshot.rows(IMAGES)):
            is_assigned = node_id in (*image.nodes, image.upload_node)
            if is_assigned or (image.namespace, image.reference) in running:
                digests.setdefault(image.namespace, set()).update(b.digest for b in image.blobs)
        for namespace, digest in retained_by(snapshot, node_id):
            digests.setdefault(namespace, set()).add(digest)
        return RetainedBlobs(digests={name: sorted(kept) for name, kept in digests.items()})


def _find(snapshot: Snapshot, namespace: str, text: str) -> Image:
    reference = parse_reference(text)
    image = snapshot.rows(IMAGES).get((namespace, *reference)) if reference else None
    if image is None:
        raise NotFoundError(not_pushed(text, namespace))
    return image


def _blob_of(image: Image, digest: str) -> Blob:
    blob = next((blob for blob in image.blobs if blob.digest == digest), None)
    if blob is None:
        raise NotFoundError(f"image {image.reference} has no blob {digest[:80]!r}")
    return blob


def _users(snapshot: Snapshot, namespace: str) -> dict[str, list[str]]:
    """Return the IDs of the jobs that refer to each uploaded image, or that want a copy of a registry image."""
    users = jobs_by_reference(snapshot, namespace)
    for job in stack_jobs(snapshot):
        if job.namespace == namespace:
            copied = (pin for _, pin in pins_of(job) if not (pin.no_copy or pin.upload))
            for reference in {pin.reference for pin in copied}:
                users.setdefault(reference, []).append(job.id)
    return users


def _stub(
    snapshot: Snapshot, image: Image, jobs: list[str], earlier: set[tuple[str, str]]
) -> ImageStub:
    nodes = decide.ready_nodes(snapshot, image)
    is_kept = bool(jobs) or (image.namespace, image.origin) in earlier
    is_unused = bool(image.unused_since) and not is_kept
    return ImageStub(
        namespace=image.namespace,
        name=image.name,
        digest=image.digest,
        reference=image.reference,
        size=image.size,
        layers=len(image.blobs) - 1,
        status="ready" if nodes else "unavailable" if image.complete else "uploading",
        nodes=nodes,
        jobs=jobs,
        push_time=image.push_time,
        expiry_time=image.unused_since + decide.UNUSED_NS if is_unused else 0,
        backup_time=image.backup_time or 0,
        platform=image.platform or "",
        origin=image.origin or "",
    )
