"""The state of cluster images."""

from collections.abc import Collection
from operator import attrgetter

import msgspec

from nomadpy.fsm.commands.base import Command
from nomadpy.models.images import MAX_IMAGES, MAX_UPLOADS, Image, ImageKey, images_of
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state import schema
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec, select, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables.future_times import events

IMAGES: TableSpec[ImageKey, Image] = TableSpec(
    "images", key_type=ImageKey, row_type=Image, indexes={"namespace": attrgetter("namespace")}
)


class ImagePush(Command, frozen=True, kw_only=True, omit_defaults=True, tag=107):
    """Start or resume an upload to `image.upload_node`, within the namespace's limits."""

    image: Image
    limit_bytes: int


class ImageUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=108):
    """Record which nodes have a copy, since when the image is unused, or its backup. Ignored if the image was deleted."""

    key: ImageKey
    create_index: int
    added: str = ""
    removed: list[str] = []
    unused_since: int | None = None
    backup_time: int = 0
    platform: str = ""


class ImageDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=109):
    """Delete an image that no job version refers to, unless it has changed since `modify_index`."""

    key: ImageKey
    modify_index: int


def in_namespace(reads: Reads, namespace: str) -> list[Image]:
    """Return a namespace's images, by name and digest."""
    return select(reads.rows(IMAGES), "namespace", namespace)


def jobs_by_reference(reads: Reads, namespace: str) -> dict[str, list[str]]:
    """Return the IDs of the jobs that refer to each image in any of their versions."""
    job_ids: dict[str, dict[str, None]] = {}
    for job in select(reads.rows(schema.JOB_VERSIONS), "uses_images", namespace):
        for reference in images_of(job):
            job_ids.setdefault(reference, {})[job.id] = None
    return {reference: list(jobs) for reference, jobs in job_ids.items()}


def push(tx: Transaction, image: Image, limit_bytes: int) -> None:
    """Create an image, or direct its upload to a node. Raises InvalidRequestError or ConflictError."""
    before = tx.rows(IMAGES).get(image.key)
    if before is None:
        _make_room(tx, image, limit_bytes)
        since_ns = 0 if image.origin else image.push_time
        before = msgspec.structs.replace(image, create_index=tx.index, unused_since=since_ns)
    elif before.blobs != image.blobs:
        raise ConflictError(
            f"image {image.reference} exists with different layers; delete it, then push again"
        )
    row = msgspec.structs.replace(
        before,
        upload_node=image.upload_node,
        push_time=image.push_time,
        unused_since=before.unused_since and image.push_time,
        modify_index=tx.index,
    )
    tx.put(IMAGES, row.key, row)


def update(
    tx: Transaction,
    key: ImageKey,
    create_index: int,
    *,
    added: str,
    removed: Collection[str],
    unused_since: int | None,
    backup_time: int = 0,
    platform: str = "",
) -> None:
    """Add and remove copies. The first copy completes the upload."""
    before = tx.rows(IMAGES).get(key)
    if before is None or before.create_index != create_index:
        return
    nodes = dict.fromkeys((*before.nodes, added))
    row = msgspec.structs.replace(
        before,
        nodes=tuple(node for node in nodes if node and node not in removed),
        upload_node="" if added else before.upload_node,
        complete=before.complete or bool(added),
        unused_since=before.unused_since if unused_since is None else unused_since,
        backup_time=backup_time or before.backup_time,
        platform=platform or before.platform,
        modify_index=tx.index,
    )
    tx.put(IMAGES, key, row)


def delete(tx: Transaction, key: ImageKey, modify_index: int) -> None:
    """Delete an image. Raises ConflictError if it has changed, or if a job version refers to it."""
    image = tx.rows(IMAGES).get(key)
    if image is None:
        return
    if jobs := jobs_by_reference(tx, image.namespace).get(image.reference):
        raise ConflictError(
            f'image {image.reference} is used by a version of job "{jobs[0]}"; purge the job first if you no longer need it or its history'
        )
    if image.modify_index != modify_index:
        raise ConflictError(f"image {image.reference} was changed at the same time; try again")
    tx.delete(IMAGES, key)


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's images, so that a later namespace of the same name does not inherit them."""
    for image in in_namespace(tx, namespace):
        tx.delete(IMAGES, image.key)


def _make_room(tx: Transaction, image: Image, limit_bytes: int) -> None:
    """Evict copies of registry images until a new image fits. Any of them gives way to an upload, but only unused ones to a copy."""
    others = in_namespace(tx, image.namespace)
    used = jobs_by_reference(tx, image.namespace)
    evictable = {
        other.key: other
        for other in sorted(others, key=lambda other: (not other.unused_since, other.push_time))
        if other.origin and other.reference not in used and (other.unused_since or not image.origin)
    }
    _check_limits(tx, image, [other for other in others if other.key not in evictable], limit_bytes)
    for copy in evictable.values():
        if len(others) < MAX_IMAGES and _total_bytes([*others, image]) <= limit_bytes:
            break
        others = [other for other in others if other is not copy]
        tx.delete(IMAGES, copy.key)


def _total_bytes(images: list[Image]) -> int:
    return sum(blob.size for blob in {blob for image in images for blob in image.blobs})


def _check_limits(tx: Transaction, image: Image, others: list[Image], limit_bytes: int) -> None:
    namespace = image.namespace
    if tx.namespace(namespace) is None:
        raise InvalidRequestError(f'namespace "{namespace}" does not exist')
    advice = "remove some with `nomadpy image delete`"
    if len(others) >= MAX_IMAGES:
        raise InvalidRequestError(f"a namespace can have at most {MAX_IMAGES} images; {advice}")
    if sum(not other.complete for other in others) >= MAX_UPLOADS:
        raise InvalidRequestError(
            f"a namespace can have at most {MAX_UPLOADS} unfinished uploads; wait for them, or {advice}"
        )
    total = _total_bytes([*others, image])
    if total > limit_bytes:
        raise InvalidRequestError(
            f'the images of namespace "{namespace}" would use {-(-total >> 20)} MiB, but the limit is '
            f"{limit_bytes >> 20} MiB; {advice}, or raise server.image_limit_mb"
        )


def apply_image_push(tx: Transaction, c: ImagePush) -> None:
    push(tx, c.image, c.limit_bytes)


def apply_image_update(tx: Transaction, c: ImageUpdate) -> None:
    update(
        tx,
        c.key,
        c.create_index,
        added=c.added,
        removed=c.removed,
        unused_since=c.unused_since,
        backup_time=c.backup_time,
        platform=c.platform,
    )


def apply_image_delete(tx: Transaction, c: ImageDelete) -> None:
    delete(tx, c.key, c.modify_index)


def _has_only_copy(reads: Reads, node: Node) -> bool:
    """An image from a registry can be pulled again."""
    images = values(reads.rows(IMAGES))
    return any(list(image.nodes) == [node.id] and not image.origin for image in images)


STATE = StateModule(
    tables=(IMAGES,),
    handlers=(
        apply_image_push,
        apply_image_update,
        apply_image_delete,
    ),
    time_rules={
        IMAGES: events("push_time", "unused_since", "backup_time"),
    },
    hooks=Hooks(on_namespace_delete=(delete_namespace,), node_data=(_has_only_copy,)),
)
