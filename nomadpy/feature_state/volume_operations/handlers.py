"""Apply commands for operations on host volumes, and for their replicas."""

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations import volume_replicas
from nomadpy.feature_state.volume_operations.commands import (
    HostVolumeOperationSet,
    HostVolumeOperationsSet,
    VolumeReplicasWrite,
    VolumeReplicationSet,
)
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import evals, host_volumes
from nomadpy.state.tables.host_volumes import with_next_epoch


def apply_host_volume_operation_set(tx: Transaction, c: HostVolumeOperationSet) -> None:
    volume = host_volumes.with_operation(tx, (c.namespace, c.id), c.before, c.after)
    if c.restore_incomplete is not None:
        volume = replace(volume, restore_incomplete=c.restore_incomplete)
    if c.backup_warning is not None:
        volume = replace(volume, backup_warning=c.backup_warning)
    if c.node_id and c.after.kind == "recover":
        host_volumes.abandon_users(tx, volume)
        evals.upsert(tx, c.evaluations)
    if c.node_id:
        volume = replace(
            with_next_epoch(tx, volume),
            last_failover=volume.operation if c.after.automatic else volume.last_failover,
            node_id=c.node_id,
            node_pool=c.node_pool,
            host_path=c.host_path,
            capacity_bytes=c.capacity_bytes,
        )
    host_volumes.put_changed(tx, volume)


def apply_host_volume_operations_set(tx: Transaction, c: HostVolumeOperationsSet) -> None:
    for change in c.changes:
        apply_host_volume_operation_set(tx, change)
    for row in c.replicas:
        volume_replicas.put(tx, row)
    evals.upsert(tx, c.evaluations)


def apply_volume_replication_set(tx: Transaction, c: VolumeReplicationSet) -> None:
    for volume_id, policy in c.policies.items():
        volume_replicas.set_policy(tx, c.namespace, volume_id, policy)


def apply_volume_replicas_write(tx: Transaction, c: VolumeReplicasWrite) -> None:
    volume_replicas.write(tx, added=c.added, updated=c.updated, deleted=c.deleted)
    for namespace, volume_id, epoch in c.epochs:
        volume_replicas.pass_epoch(tx, namespace, volume_id, epoch)
