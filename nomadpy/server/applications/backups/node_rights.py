"""Decide what a node may do with restic's repositories in the cluster's storage. Pure."""

import enum
import re
from typing import NamedTuple

from nomadpy.backups import layout
from nomadpy.backups.signed_requests import DIGEST
from nomadpy.feature_state.images import in_namespace
from nomadpy.models.cluster.backup_calls import ListingTicket, RepositoryName, RepositoryRequest
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import COPY_SOURCE
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.server.applications.backups.secrets import Secrets
from nomadpy.server.storage.blob_store import storage_nodes
from nomadpy.server.storage.images.decide import ready_nodes
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.restore_mode import are_backups_read_only

_FILE_ID = re.compile(r"[0-9a-f]{64}")
_CATALOG = ("config", "keys", "snapshots")
"""What restic needs to list backups. It has no file contents."""
_KINDS = (*_CATALOG, "data", "index", "locks")


class Right(enum.IntEnum):
    """Each includes the ones before it."""

    NONE = 0
    LIST = 1
    READ = 2
    WRITE = 3


class Place(NamedTuple):
    """A repository, and a node's right to it. `directory` is its key prefix, and `url` also identifies the bucket."""

    url: str
    directory: str
    password: str
    right: Right


def places(
    state: Snapshot,
    secrets: Secrets,
    node_id: str,
    name: RepositoryName,
    ticket: ListingTicket | None,
    *,
    is_server: bool,
) -> list[Place]:
    """Return the repository for new backups, and then those that may have earlier ones. Raises PermissionDeniedError.

    ticket: a valid one for this node and name. is_server: the node's agent is also a server, so it has the key in any case.
    """
    if name.volume:
        own, shared = _volume_rights(state, node_id, name, ticket, is_server=is_server)
    else:
        own = shared = _image_right(state, node_id, name.namespace)
    if own == Right.NONE:
        subject = f'a volume named "{name.volume[:128]}"' if name.volume else "images"
        raise PermissionDeniedError(f"the node does not have {subject} in that namespace")
    limit = Right.READ if are_backups_read_only(state) else Right.WRITE
    storage, rows = secrets.storage, []
    for keys in secrets.keys.generations:
        path = layout.repository_path(name.namespace, name.volume)
        shared_path = name.namespace if name.volume else f"{name.namespace}.images"
        for part, password, right in (
            (path, layout.repository_password(keys.password, path), own),
            (shared_path, keys.password, shared),
        ):
            directory = layout.directory(storage, layout.for_keys(layout.VOLUMES, keys.id), part)
            url = f"{layout.restic_repository(storage, keys.id)}/{part}"
            rows.append(Place(url, directory, password, min(right, limit)))
    return rows


def _volume_rights(
    state: Snapshot,
    node_id: str,
    name: RepositoryName,
    ticket: ListingTicket | None,
    *,
    is_server: bool,
) -> tuple[Right, Right]:
    """Return the node's permissions for the volume's own repositories, and to those from before 0.6, which a namespace's volumes share."""
    own = shared = Right.NONE
    if ticket is not None:
        own = shared = Right.WRITE if ticket.may_delete else Right.LIST
    for volume in state.host_volumes(name.namespace):
        if volume.name != name.volume:
            continue
        if volume.node_id == node_id:
            own = Right.WRITE
            shared = max(shared, Right.WRITE if is_server else Right.LIST)
        if _restoring_node(volume) == node_id:
            own = max(own, Right.READ)
            is_reading = volume.operation is not None and volume.operation.step == "restore"
            shared = max(shared, Right.READ if is_reading else Right.LIST)
    return own, shared


def _restoring_node(volume: HostVolume) -> str:
    """Return the node onto which a user is restoring, moving or recovering a volume from its backups, or ""."""
    operation = volume.operation
    if operation is None or operation.kind == "backup" or operation.step in ("", "cleanup"):
        return ""
    if operation.volume_ids or operation.backup_id.startswith(COPY_SOURCE):
        return ""
    return operation.node_id or volume.node_id


def _image_right(state: Snapshot, node_id: str, namespace: str) -> Right:
    images = in_namespace(state, namespace)
    if any(node_id in image.nodes for image in images):
        return Right.WRITE
    is_lost = any(image.backup_time and not ready_nodes(state, image) for image in images)
    return Right.READ if is_lost and node_id in storage_nodes(state, namespace) else Right.NONE


def checked_key(place: Place, request: RepositoryRequest) -> str:
    """Return the key of the requested file, or the prefix to list. Raises PermissionDeniedError."""
    kind, name, method = request.kind, request.name, request.method
    needed = Right.LIST if kind in _CATALOG else Right.READ
    if method in ("PUT", "DELETE"):
        needed = Right.WRITE
    if kind == "config":
        is_valid, path = method in ("GET", "HEAD", "PUT"), kind
    elif method == "LIST":
        is_valid, path = True, f"{kind}/"
    else:
        is_valid = method in ("GET", "HEAD", "PUT", "DELETE") and bool(_FILE_ID.fullmatch(name))
        # A file is named after its digest, which the storage verifies. An upload therefore cannot change one.
        is_valid = is_valid and (method != "PUT" or request.headers.get(DIGEST) == name)
        path = f"data/{name[:2]}/{name}" if kind == "data" else f"{kind}/{name}"
    if kind not in _KINDS or not is_valid or place.right < needed:
        raise PermissionDeniedError(
            f"the node may not {method[:8]} {kind[:16]} files in {place.url}"
        )
    return place.directory + path
