"""Reads and writes for the replicas of host volumes, and for the epochs that order requests about them."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from nomadpy.models.job_owner import owning_database
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_replica import (
    DEFAULT_REPLICATION_FORMAT,
    ReplicationPolicy,
    VolumeReplica,
    replica_bytes,
)
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.state.engine.table import TableSpec, select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import HOST_VOLUMES
from nomadpy.state.tables.host_volumes import users_of, with_next_epoch

VOLUME_REPLICAS: TableSpec[tuple[str, str], VolumeReplica] = TableSpec(
    "volume_replicas",
    key_type=tuple[str, str],
    row_type=VolumeReplica,
    indexes={"volume": lambda row: row.volume_id, "node": lambda row: row.node_id},
)
"""By volume ID and node ID."""


def replica_on(state: Reads, volume_id: str, node_id: str) -> VolumeReplica | None:
    """Return one record, even if it is retired."""
    return state.rows(VOLUME_REPLICAS).get((volume_id, node_id))


def replicas_of(state: Reads, volume_id: str) -> list[VolumeReplica]:
    """Return a volume's replicas that are not retired, newest first."""
    rows = select(state.rows(VOLUME_REPLICAS), "volume", volume_id)
    return sorted(
        (row for row in rows if not row.retired), key=lambda row: (-row.time, row.node_id)
    )


def usable_replica(state: Reads, volume: HostVolume) -> VolumeReplica | None:
    """Return the newest complete replica on another node that is up."""
    for row in replicas_of(state, volume.id):
        node = state.node(row.node_id)
        if row.generation and node and node.status == "ready" and node.id != volume.node_id:
            return row
    return None


def stored_bytes(state: Reads, node: Node, *, excluding: Collection[str] = ()) -> int:
    """Return the space that replicas take on a node. Only its own report includes older and partial generations."""
    rows = select(state.rows(VOLUME_REPLICAS), "node", node.id)
    sizes = {row.volume_id: row.generation.size_bytes for row in rows if row.generation}
    return max(replica_bytes(node), sum(sizes.values())) - sum(
        sizes.get(key, 0) for key in excluding
    )


def replicate_by_default(tx: Transaction, volume: HostVolume) -> None:
    """Apply `with_default_replication` to a stored volume, unless it has settings or is being changed."""
    if volume.replication is None and not (volume.deleting or volume.is_being_replaced):
        changed = with_default_replication(tx, volume)
        if changed.is_replicated:
            tx.put(HOST_VOLUMES, (volume.namespace, volume.id), with_next_epoch(tx, changed))


def pass_epoch(tx: Transaction, namespace: str, volume_id: str, epoch: int) -> None:
    """Raise a volume's epoch above a higher one. Raises NotFoundError and ConflictError."""
    volume = _settled_volume(tx, namespace, volume_id)
    if volume.epoch < epoch:
        raised = with_next_epoch(tx, replace(volume, epoch=epoch))
        tx.put(HOST_VOLUMES, (namespace, volume_id), raised)


def with_default_replication(state: Reads, volume: HostVolume) -> HostVolume:
    """Turn replication on for a volume without settings.

    Volumes that share a name belong to their nodes, as for a system job, and could not be recovered on each other's.
    """
    if state.log_format() < DEFAULT_REPLICATION_FORMAT or not volume.plugin_id:
        return volume
    others = state.host_volumes(volume.namespace)
    if any(other.name == volume.name and other.id != volume.id for other in others):
        return volume
    return replace(volume, replication=ReplicationPolicy())


def set_policy(tx: Transaction, namespace: str, volume_id: str, policy: ReplicationPolicy) -> None:
    """Store a policy. The new epoch makes a copy due. Raises NotFoundError and ConflictError."""
    volume = with_next_epoch(tx, _settled_volume(tx, namespace, volume_id))
    tx.put(
        HOST_VOLUMES,
        (namespace, volume_id),
        replace(volume, replication=policy, modify_time=tx.now_ns),
    )


def write(
    tx: Transaction,
    *,
    added: Sequence[VolumeReplica],
    updated: Sequence[VolumeReplica],
    deleted: Sequence[VolumeReplica],
) -> None:
    """Change records, unless their volumes have changed since the decision. Raises NotFoundError and ConflictError."""
    for row in (*added, *updated):
        volume = _settled_volume(tx, row.namespace, row.volume_id)
        existing = replica_on(tx, row.volume_id, row.node_id)
        is_expected = existing is None if row in added else existing and not existing.retired
        if volume.epoch != row.epoch or not is_expected:
            raise ConflictError("the volume or its replica has been reassigned")
        put(tx, row)
        if existing is None:
            # A delayed request to delete an earlier replica on that node must not affect this one.
            tx.put(HOST_VOLUMES, (volume.namespace, volume.id), with_next_epoch(tx, volume))
    for row in deleted:
        if replica_on(tx, row.volume_id, row.node_id) == row:
            tx.delete(VOLUME_REPLICAS, (row.volume_id, row.node_id))


def put(tx: Transaction, row: VolumeReplica) -> None:
    """Store a record."""
    tx.put(VOLUME_REPLICAS, (row.volume_id, row.node_id), row)


def retire_all(tx: Transaction, volume: HostVolume) -> None:
    """Mark the replicas of a deleted volume for deletion."""
    for row in replicas_of(tx, volume.id):
        put(tx, replace(row, retired=True, epoch=with_next_epoch(tx, volume).epoch))


def _settled_volume(tx: Transaction, namespace: str, volume_id: str) -> HostVolume:
    volume = tx.host_volume(namespace, volume_id)
    if volume is None:
        raise NotFoundError("volume not found")
    if volume.is_being_replaced:
        raise ConflictError(
            f'volume "{volume.name}" is being moved, restored or recovered; try again when that has finished'
        )
    return volume


def replicate_existing(tx: Transaction) -> None:
    """Give the volumes from before DEFAULT_REPLICATION_FORMAT a replica. A managed database has its own."""
    for volume in sorted(tx.host_volumes(), key=lambda volume: volume.id):
        jobs = (alloc.job for alloc in map(tx.alloc, users_of(tx, volume)) if alloc)
        if not any(owning_database(job) is not None for job in jobs):
            replicate_by_default(tx, volume)
