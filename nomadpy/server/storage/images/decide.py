"""Decide where images are stored and when they are deleted. Pure."""

import hashlib
from collections import Counter
from collections.abc import Container, Iterator

from msgspec.structs import replace

from nomadpy.feature_state.images import (
    IMAGES,
    ImageDelete,
    ImageUpdate,
    in_namespace,
    jobs_by_reference,
)
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls.images import ImageBackupRequest, ImageSources
from nomadpy.models.image_pins import pins_of
from nomadpy.models.images import BACKUP_RENEWAL_NS, Image, ImageKey, images_of
from nomadpy.models.nodes.node import pressure_of
from nomadpy.server.storage.backup_policy import has_current_settings, policy_of
from nomadpy.server.storage.blob_store import COPIES, has_full_disk, storage_nodes
from nomadpy.server.storage.host_volumes.rules import backup_problem
from nomadpy.state.engine.table import select
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOBS
from nomadpy.state.tables import restore_mode

UNUSED_NS = 3600 * 10**9
"""How long an unused image or an abandoned upload is kept."""
PEERS_PER_BLOB = 4

Copy = tuple[ImageKey, str]
"""An image and a node ID."""


class NamespaceImages:
    """One namespace's images, and the nodes that can store them. Nothing here depends on another namespace's images."""

    def __init__(self, reads: Reads, namespace: str) -> None:
        self._reads = reads
        self.namespace = namespace
        self.images = in_namespace(reads, namespace)
        self.usable = storage_nodes(reads, namespace)
        """Nodes whose copies count. A draining node's copy does not, but it is still a source."""
        self._holders: dict[str, dict[str, None]] = {}
        for image in self.images:
            ready = dict.fromkeys(ready_nodes(reads, image))
            for blob in image.blobs:
                self._holders.setdefault(blob.digest, {}).update(ready)

    def copies(self, image: Image) -> list[str]:
        """Return the usable nodes that have the image."""
        return [node for node in image.nodes if self._can_store(node, image)]

    def targets(self, image: Image) -> list[str]:
        """Rank the usable nodes for a copy: the upload's node, then those that already have the most of it."""
        shared: Counter[str] = Counter()
        for blob in set(image.blobs):
            for node_id in self._holders.get(blob.digest, ()):
                shared[node_id] += blob.size

        def rank(node_id: str) -> tuple[bool, bool, int, bytes]:
            spread = hashlib.sha256(f"{self.namespace}/{image.name}/{node_id}".encode()).digest()
            is_full = bool(pressure_of(self.usable[node_id]))
            return node_id != image.upload_node, is_full, -shared[node_id], spread

        return sorted((node for node in self.usable if self._can_store(node, image)), key=rank)

    def _can_store(self, node_id: str, image: Image) -> bool:
        node = self.usable.get(node_id)
        return node is not None and not (image.origin and has_full_disk(node))

    def with_backups(self, image: Image, nodes: list[str], failed: Container[Copy]) -> list[str]:
        """Return the given usable nodes that have a backup repository and no recent failure."""
        return [
            node
            for node in nodes
            if not backup_problem(self.usable[node]) and (image.key, node) not in failed
        ]

    def sources(self, image: Image, node_id: str) -> ImageSources:
        """Return where a node can fetch each of an image's blobs."""
        image_nodes = ready_nodes(self._reads, image)
        peers = {}
        for blob in image.blobs:
            holders = dict.fromkeys((*image_nodes, *self._holders.get(blob.digest, ())))
            peers[blob.digest] = [holder for holder in holders if holder != node_id][
                :PEERS_PER_BLOB
            ]
        return ImageSources(node_id=node_id, image=image, peers=peers)


def decide(
    reads: Reads,
    now_ns: int,
    *,
    verified: Container[Copy],
    failed: Container[Copy],
    wanted: Container[tuple[str, str]] = (),
) -> Iterator[ImageUpdate | ImageDelete | ImageSources]:
    """Yield the commands to propose, and the copies that nodes must create or verify.

    verified, failed: the copies whose sync recently succeeded or failed. wanted: the registry images to keep, by namespace
    and reference.
    """
    earlier = rollback_origins(reads)
    # Keys are ordered, which keeps the result deterministic.
    for namespace in dict.fromkeys(key[0] for key in reads.rows(IMAGES).keys()):  # noqa: SIM118
        stored = NamespaceImages(reads, namespace)
        used = jobs_by_reference(reads, namespace)
        for image in stored.images:
            origin = namespace, image.origin or image.reference
            is_used = image.reference in used or origin in wanted
            expires = origin not in earlier
            if command := _lifetime(reads, image, now_ns, is_used=is_used, expires=expires):
                yield command
                continue
            copies = stored.copies(image)
            if len(copies) >= COPIES:
                removed = [node for node in image.nodes if node not in copies[:COPIES]]
            else:
                # A node that is down may return with the last copy.
                removed = [node for node in image.nodes if reads.node(node) is None]
                # A registry image leaves a full disk once it is elsewhere, or has nowhere to go.
                if image.origin and (
                    copies or all((image.key, node) in failed for node in stored.targets(image))
                ):
                    removed += [
                        node for node in image.nodes if node in stored.usable and node not in copies
                    ]
            if removed and all((image.key, node) in verified for node in copies[:COPIES]):
                yield ImageUpdate(key=image.key, create_index=image.create_index, removed=removed)
            nodes = [node for node in copies if (image.key, node) not in verified]
            if len(copies) < COPIES and ready_nodes(reads, image):
                fresh = (node for node in stored.targets(image) if node not in copies)
                working = [node for node in fresh if (image.key, node) not in failed]
                nodes += working[: COPIES - len(copies)]
            for node in nodes:
                if (image.key, node) not in failed:
                    yield stored.sources(image, node)
            if image.backup_time and not ready_nodes(reads, image):
                for node in stored.with_backups(image, stored.targets(image), failed)[:1]:
                    yield replace(stored.sources(image, node), restore=True)


def rollback_origins(reads: Reads) -> set[tuple[str, str]]:
    """Return the registry images of the job versions that a stack can return to, by namespace and reference.

    Their copies do not expire. They still count as unused, so they give way to newer images at the namespace's limit.
    """
    return {
        (job.namespace, pin.reference)
        for job in select(reads.rows(JOBS), "in_stack", True)
        if not any(pin.no_copy for _, pin in pins_of(job))
        for version in reads.job_versions(job.namespace, job.id)
        for _, pin in pins_of(version)
    }


def due_backups(reads: Reads, now_ns: int, failed: Container[Copy]) -> Iterator[ImageBackupRequest]:
    """Yield a request for each image without a recent backup, except to the nodes where it recently failed."""
    if restore_mode.is_isolated(reads) or restore_mode.fence_reason(reads):
        return
    if all(map(backup_problem, reads.nodes())):
        return
    policy = policy_of(reads)
    for namespace in dict.fromkeys(key[0] for key in reads.rows(IMAGES).keys()):  # noqa: SIM118
        stored = NamespaceImages(reads, namespace)
        existing = [image.digest for image in stored.images]
        for image in stored.images:
            saved_ns = image.backup_time or 0
            if saved_ns <= policy.start_time or saved_ns + BACKUP_RENEWAL_NS < now_ns:
                nodes = [
                    node
                    for node in stored.copies(image)
                    if not policy.url or has_current_settings(policy, stored.usable[node])
                ]
                for node in stored.with_backups(image, nodes, failed)[:1]:
                    yield ImageBackupRequest(
                        node_id=node, image=image, existing=existing, time=now_ns
                    )


def ready_nodes(reads: Reads, image: Image) -> list[str]:
    """Return the nodes that can serve the image now."""
    nodes = (reads.node(node_id) for node_id in image.nodes)
    return [node.id for node in nodes if node is not None and node.status == "ready"]


def running_job(reads: Reads, image: Image) -> str:
    """Return a job with a live allocation that uses the image, or "". An allocation can outlast its job version."""
    for job in reads.jobs(image.namespace):
        live = (
            alloc
            for alloc in reads.allocs_of_job(job.namespace, job.id)
            if not client_terminal(alloc)
        )
        versions = {alloc.job.version: alloc.job for alloc in live if alloc.job is not None}
        if any(image.reference in images_of(version) for version in versions.values()):
            return job.id
    return ""


def _lifetime(
    reads: Reads, image: Image, now_ns: int, *, is_used: bool, expires: bool
) -> ImageUpdate | ImageDelete | None:
    if is_used != bool(image.unused_since):
        if is_used or not expires or now_ns < image.unused_since + UNUSED_NS:
            return None
        if not running_job(reads, image):
            return ImageDelete(key=image.key, modify_index=image.modify_index)
    since_ns = 0 if is_used else now_ns
    return ImageUpdate(key=image.key, create_index=image.create_index, unused_since=since_ns)
