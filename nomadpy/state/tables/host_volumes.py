"""Writes for dynamic host volumes and sticky volume claims.

A volume is ready once its node reports it, and unavailable while the node is down or deleted. Claims are created when
placements are applied, and a replacement allocation inherits its predecessor's claim.
"""

import hashlib
import uuid
from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from nomadpy.jobspec.bound_volumes import (
    BOUND_VOLUMES_FORMAT,
    bound_requests,
    claim_owner,
    claimable_id,
    was_never_used,
)
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, VolumeRequest, find_group
from nomadpy.models.nodes.host_volume import (
    READY,
    UNAVAILABLE,
    HostVolume,
    TaskGroupHostVolumeClaim,
    host_requests,
    index_of,
    size_of,
    source_of,
)
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_backup import COPY_SOURCE, VolumeOperation
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.models.nodes.volume_replica import REPLICA_FORMAT
from nomadpy.models.nodes.volume_usage import USAGE_FORMAT, used_bytes
from nomadpy.models.quotas.limits import limits
from nomadpy.models.quotas.usage import HOST_VOLUMES
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import quotas

CLAIMS_SINCE = 3
"""The first log format in which placements create claims."""
RESTORED_BACKUP_SINCE = 14

_OPERATION = (
    "operation",
    "last_backup_time",
    "last_scheduled_time",
    "restore_incomplete",
    "backup_warning",
    "restored_backup_id",
)
_UNREACHABLE_STATUSES = ("down", "disconnected")
_NODE_RETURNED = "the volume's node has returned, so the volume stays there with all of its writes"


def upsert(tx: Transaction, volumes: Iterable[HostVolume]) -> list[str]:
    """Store volumes and return their IDs. A volume with a create_index must still exist.

    Raises InvalidRequestError (unknown namespace or exhausted quota), NotFoundError, or ConflictError (duplicate name on the
    node).
    """
    ids: list[str] = []
    for volume in volumes:
        key = (volume.namespace, volume.id)
        existing = tx.host_volume(*key)
        if tx.namespace(volume.namespace) is None:
            raise InvalidRequestError(
                f'volume "{volume.name}" is in nonexistent namespace "{volume.namespace}"'
            )
        if existing is None and volume.create_index:
            raise NotFoundError("volume not found")
        for other in tx.host_volumes_by_node(volume.node_id):
            if other.id != volume.id and same_name(other, volume):
                raise taken(other)
        if existing is None:
            check_quota(tx, volume)
        stored = msgspec.structs.replace(
            volume,
            allocations=None,
            excess_bytes=_excess_bytes(tx, volume),
            create_index=tx.index if existing is None else existing.create_index,
            create_time=tx.now_ns if existing is None else existing.create_time,
            modify_index=tx.index,
            modify_time=tx.now_ns,
        )
        if existing is not None:
            stored = _keeping_replication(stored, existing)
        tx.put(schema.HOST_VOLUMES, key, _keeping_operation(stored, existing))
        ids.append(volume.id)
    return ids


def holds_data(state: Reads, node: Node) -> bool:
    """Whether a node has a dynamic host volume, a static one that was written to, or the only copy of a feature's data."""
    if state.host_volumes_by_node(node.id) or written_static_volumes(state, node):
        return True
    return any(has_only_copy(state, node) for has_only_copy in state.schema.hooks.node_data)


def written_static_volumes(state: Reads, node: Node) -> list[str]:
    """Return the names of a node's static volumes that its allocations could write to.

    System jobs do not count, because what they write concerns only their own host.
    """
    static = {name for name, info in (node.host_volumes or {}).items() if not info.id}
    written = {
        source_of(request, index_of(alloc.name))
        for alloc in state.allocs_by_node(node.id)
        if alloc.job is not None and alloc.job.type not in ("system", "sysbatch")
        for request in host_requests(find_group(alloc.job, alloc.task_group))
        if not request.read_only
    }
    return sorted(static & written)


def _excess_bytes(state: Reads, volume: HostVolume) -> int:
    if state.log_format() < USAGE_FORMAT:
        return 0
    return max(0, used_bytes(state.node(volume.node_id), volume.id) - size_of(volume))


def _keeping_operation(volume: HostVolume, existing: HostVolume | None) -> HostVolume:
    """An operation may have progressed since the writer read the volume."""
    if existing is None or existing.operation is None:
        return volume
    if existing.node_id != volume.node_id:
        raise ConflictError(f"volume {volume.id} has moved to another node; try again")
    kept = msgspec.structs.replace(volume, **{name: getattr(existing, name) for name in _OPERATION})
    return msgspec.structs.replace(kept, state=UNAVAILABLE) if kept.is_withheld else kept


def with_operation(
    tx: Transaction, key: tuple[str, str], before: VolumeOperation | None, after: VolumeOperation
) -> HostVolume:
    """Return the volume with another operation, and with its times set. Raises NotFoundError and ConflictError."""
    volume = tx.host_volume(*key)
    if volume is None:
        raise NotFoundError("volume not found")
    if volume.operation != before:
        raise ConflictError("the volume's operation has changed; try again")
    times = {}
    if before is None or before.id != after.id:
        if (
            after.needs_volume_unused
            and not after.is_recovering
            and after.step != "stop"
            and (users := users_of(tx, volume))
        ):
            raise in_use(volume, users)
        after = msgspec.structs.replace(after, start_time=tx.now_ns)
        if after.kind != "backup":
            volume = with_next_epoch(tx, volume)
    if not after.step:
        after = msgspec.structs.replace(after, end_time=tx.now_ns)
        if after.scheduled:
            times["last_scheduled_time"] = tx.now_ns
        if after.kind in ("backup", "move") and not (after.error or after.volume_ids):
            times["last_backup_time"] = after.start_time
        is_restored = after.kind in ("restore", "recover") and after.backup_id and not after.error
        is_copy = after.backup_id.startswith(COPY_SOURCE)
        if is_restored and not is_copy and tx.log_format() >= RESTORED_BACKUP_SINCE:
            volume = msgspec.structs.replace(volume, restored_backup_id=after.backup_id)
    return msgspec.structs.replace(volume, operation=after, **times)


def put_changed(tx: Transaction, volume: HostVolume) -> None:
    """Store a volume whose operation has changed, with the state that follows from it."""
    state = UNAVAILABLE if volume.state == READY else volume.state
    stored = msgspec.structs.replace(
        volume, state=state, modify_index=tx.index, modify_time=tx.now_ns
    )
    tx.put(schema.HOST_VOLUMES, (volume.namespace, volume.id), stored)
    follow(tx, volume.node_id)


def is_reachable(node: Node | None, volume: HostVolume) -> bool:
    """Whether the node is connected and reports the volume."""
    if node is None or node.status in _UNREACHABLE_STATUSES:
        return False
    reported = find_volume(node.host_volumes, volume.namespace, volume.name)
    return reported is not None and reported.id == volume.id


def abandon_users(tx: Transaction, volume: HostVolume) -> None:
    """Mark the allocations on a recovered volume's old node as lost, so that no `disconnect` block resumes them."""
    for alloc in filter(None, map(tx.alloc, users_of(tx, volume))):
        lost = msgspec.structs.replace(
            alloc,
            desired_status="stop",
            desired_description="alloc is lost since its volume was recovered on another node",
            client_status="lost",
            modify_index=tx.index,
            alloc_modify_index=tx.index,
            modify_time=tx.now_ns,
        )
        tx.put(schema.ALLOCS, alloc.id, lost)


def check_quota(state: Reads, volume: HostVolume, *, present: int = 0) -> None:
    """Raise InvalidRequestError if the volume would exceed the namespace's quota. `present` is its current size in bytes."""
    quota = state.quota_of(volume.namespace)
    if quota is None or all(limit.name != HOST_VOLUMES for limit in limits(quota)):
        return
    if not size_of(volume):
        raise InvalidRequestError(
            f'volume "{volume.name}" has no size, and quota "{quota.name}" limits host volume storage: '
            "set capacity_max, or capacity if you are registering the volume"
        )
    increase = {HOST_VOLUMES: size_of(volume) - present}
    # The new size covers data that already counts, but overfilling a volume must not earn it a size beyond the quota.
    covered = {HOST_VOLUMES: min(volume.excess_bytes, increase[HOST_VOLUMES])}
    quotas.check(state, volume.namespace, increase, f'volume "{volume.name}"', covered)


def delete(tx: Transaction, namespace: str, ids: Sequence[str]) -> None:
    """Remove volumes with the claims on them, all or none. Raises NotFoundError, ConflictError (allocations use one)."""
    for volume_id in ids:
        volume = tx.host_volume(namespace, volume_id)
        if volume is None:
            raise NotFoundError("volume not found")
        users = users_of(tx, volume)
        if users:
            raise in_use(volume, users)
        for claim in tx.volume_claims_by_volume(volume_id):
            tx.delete(schema.VOLUME_CLAIMS, claim.id)
        for hook in tx.schema.hooks.on_volume_delete:
            hook(tx, volume)
        tx.delete(schema.HOST_VOLUMES, (namespace, volume_id))


def delete_claim(tx: Transaction, claim_id: str) -> None:
    """Delete a claim. Raises NotFoundError."""
    if tx.delete(schema.VOLUME_CLAIMS, claim_id) is None:
        raise NotFoundError("volume claim not found")


def forget_job(tx: Transaction, namespace: str, job_id: str) -> None:
    """Delete a purged job's claims."""
    for claim in tx.volume_claims_by_job(namespace, job_id):
        tx.delete(schema.VOLUME_CLAIMS, claim.id)


def follow(tx: Transaction, node_id: str) -> None:
    """Sync the state of a node's volumes with the node."""
    node = tx.node(node_id)
    for volume in tx.host_volumes_by_node(node_id):
        if volume.operation and volume.operation.is_recovering and is_reachable(node, volume):
            canceled = msgspec.structs.replace(
                volume.operation, step="cleanup", waiting="", error=_NODE_RETURNED
            )
            volume = msgspec.structs.replace(volume, operation=canceled, modify_index=tx.index)
            tx.put(schema.HOST_VOLUMES, (volume.namespace, volume.id), volume)
        state, path = volume.state, volume.host_path
        reported = (
            find_volume(node.host_volumes, volume.namespace, volume.name)
            if node is not None
            else None
        )
        is_reported = reported is not None and reported.id == volume.id
        if node is None or node.status in _UNREACHABLE_STATUSES or not is_reported:
            state = UNAVAILABLE if state == READY else state
        elif not volume.is_withheld:
            assert reported is not None
            state, path = READY, path or reported.path
        excess = _excess_bytes(tx, volume) if is_reported else volume.excess_bytes
        if state != volume.state or excess != volume.excess_bytes:
            volume = msgspec.structs.replace(
                volume,
                state=state,
                host_path=path,
                excess_bytes=excess,
                modify_index=tx.index,
                modify_time=tx.now_ns,
            )
            tx.put(schema.HOST_VOLUMES, (volume.namespace, volume.id), volume)


def users_of(state: Reads, volume: HostVolume) -> list[str]:
    """Ids of the allocations that use a volume and have not ended."""
    return [
        alloc.id
        for alloc in state.allocs_by_node(volume.node_id)
        if alloc.namespace == volume.namespace
        and alloc.client_status not in CLIENT_TERMINAL
        and uses(alloc, volume)
    ]


def uses(alloc: Allocation, volume: HostVolume) -> bool:
    """Whether an allocation on the volume's node requests it."""
    index = index_of(alloc.name)
    return any(
        source_of(request, index) == volume.name
        for request in host_requests(find_group(alloc.job, alloc.task_group))
    )


def same_name(one: HostVolume, other: HostVolume) -> bool:
    """Whether two volumes cannot be on one node."""
    return one.name == other.name and one.namespace == other.namespace


def taken(other: HostVolume) -> ConflictError:
    """Return the error for a duplicate volume name on a node within a namespace."""
    return ConflictError(
        f'node {other.node_id} has a volume "{other.name}" in namespace "{other.namespace}" already: {other.id}. '
        "Choose another name or node, or give that ID to change it",
        status=400,
    )


def in_use(volume: HostVolume, users: Sequence[str]) -> ConflictError:
    """Return the error for a volume that allocations are using."""
    return ConflictError(
        f"volume {volume.id} is in use by allocations: {', '.join(sorted(users))}. To remove it, which can delete its data, stop their job first",
        subcode="volume-in-use",
        status=400,
    )


# -- claims -------------------------------------------------------------------------------------------------


def claim(tx: Transaction, placements: Iterable[Allocation], planned: Job | None) -> None:
    """Claim the sticky and bound volumes of a plan's placements. Does nothing in log formats before CLAIMS_SINCE.

    planned: the job for placements that do not carry their own.
    """
    if tx.log_format() < CLAIMS_SINCE:
        return
    groups = (planned.task_groups if planned is not None else None) or ()
    with_volumes = {group.name for group in groups if group.volumes}
    for placed in placements:
        if placed.job is None and placed.task_group not in with_volumes:
            continue
        alloc = tx.alloc(placed.id)
        if alloc is not None and alloc.create_index == tx.index:
            _claim(tx, alloc)


def claim_for_running(tx: Transaction) -> None:
    """Claim the volumes of the allocations that were placed before BOUND_VOLUMES_FORMAT."""
    for alloc in sorted(tx.allocs(), key=lambda alloc: (alloc.create_index, alloc.id)):
        job = tx.job(alloc.namespace, alloc.job_id)
        if job is not None and job.type == "service" and not terminal(alloc):
            _claim(tx, alloc)


def _claim(tx: Transaction, alloc: Allocation) -> None:
    job, group = alloc.job, find_group(alloc.job, alloc.task_group)
    node = tx.node(alloc.node_id) if group is not None and group.volumes else None
    if node is None or job is None or group is None:
        return
    for request in host_requests(group):
        if request.sticky:
            _claim_volume(tx, alloc, node, request, alloc.job_id)
    for request in bound_requests(job, group) if tx.log_format() >= BOUND_VOLUMES_FORMAT else ():
        _claim_volume(tx, alloc, node, request, claim_owner(job))


def _claim_volume(
    tx: Transaction, alloc: Allocation, node: Node, request: VolumeRequest, owner: str
) -> None:
    source = source_of(request, index_of(alloc.name))
    volume_id = claimable_id(node, alloc.namespace, source, tx.log_format())
    if not volume_id:
        return
    before = None
    for existing in tx.volume_claims_by_job(alloc.namespace, owner):
        if existing.task_group_name != alloc.task_group:
            continue
        if existing.volume_id == volume_id:
            before = existing
        elif (
            not request.sticky
            and existing.volume_name == source
            and was_never_used(existing, tx.alloc(existing.alloc_id))
        ):
            tx.delete(schema.VOLUME_CLAIMS, existing.id)
    if before is None:
        after = TaskGroupHostVolumeClaim(
            id=_claim_id(alloc.id, volume_id),
            namespace=alloc.namespace,
            job_id=owner,
            task_group_name=alloc.task_group,
            alloc_id=alloc.id,
            volume_id=volume_id,
            volume_name=source,
            create_index=tx.index,
            modify_index=tx.index,
        )
    elif before.alloc_id == alloc.previous_allocation or _is_finished(tx, before.alloc_id):
        after = msgspec.structs.replace(before, alloc_id=alloc.id, modify_index=tx.index)
    else:
        # Two allocations of the group share it; the claim stays with the first.
        return
    tx.put(schema.VOLUME_CLAIMS, after.id, after)


def _is_finished(tx: Transaction, alloc_id: str) -> bool:
    holder = tx.alloc(alloc_id)
    return holder is None or terminal(holder)


def _claim_id(alloc_id: str, volume_id: str) -> str:
    """Derive the ID from the allocation and volume, so that it is the same on every server."""
    digest = hashlib.blake2b(f"{alloc_id}/{volume_id}".encode(), digest_size=16).digest()
    return str(uuid.UUID(bytes=digest))


def with_next_epoch(tx: Transaction, volume: HostVolume) -> HostVolume:
    """Return the volume with a higher epoch. Unlike a counter, the log index also rises across a snapshot restore."""
    if tx.log_format() < REPLICA_FORMAT:
        return volume
    return replace(volume, epoch=max(volume.epoch + 1, tx.index), modify_index=tx.index)


def _keeping_replication(volume: HostVolume, existing: HostVolume) -> HostVolume:
    """Return an updated volume with the fields that only replication and operations change."""
    return replace(
        volume,
        replication=existing.replication,
        epoch=existing.epoch,
        last_failover=existing.last_failover,
    )
