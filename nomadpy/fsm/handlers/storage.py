"""Apply commands for variables and host volumes."""

from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models.access.variable import HeldLock
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import (
    cluster_settings,
    evals,
    host_volumes,
    images,
    operator,
    run_files,
    variables,
    volume_replicas,
    web_certificates,
)


def apply_variable_set(tx: Transaction, c: commands.VariableSet) -> object:
    return variables.store(tx, c.namespace, c.path, c.sealed, cas=c.cas, lock_id=c.lock_id)


def apply_variable_delete(tx: Transaction, c: commands.VariableDelete) -> object:
    return variables.delete(tx, c.namespace, c.path, cas=c.cas)


def apply_variable_lock(tx: Transaction, c: commands.VariableLock) -> object:
    return variables.lock(
        tx,
        c.namespace,
        c.path,
        c.sealed,
        HeldLock(id=c.lock_id, ttl=c.ttl, delay=c.delay),
        keep=c.keep,
        held_id=c.held_id,
    )


def apply_variable_unlock(tx: Transaction, c: commands.VariableUnlock) -> object:
    return variables.unlock(tx, c.namespace, c.path, c.lock_id, c.reason)


def apply_variable_reseal(tx: Transaction, c: commands.VariableReseal) -> None:
    for item in c.variables:
        variables.reseal(tx, item.namespace, item.path, was=item.was, sealed=item.sealed)
    operator.retire_rekeyed(tx)


def apply_host_volume_upsert(tx: Transaction, c: commands.HostVolumeUpsert) -> object:
    return host_volumes.upsert(tx, c.volumes)


def apply_host_volume_delete(tx: Transaction, c: commands.HostVolumeDelete) -> None:
    host_volumes.delete(tx, c.namespace, c.ids)


def apply_host_volume_operation_set(tx: Transaction, c: commands.HostVolumeOperationSet) -> None:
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
            volume_replicas.with_next_epoch(tx, volume),
            last_failover=volume.operation if c.after.automatic else volume.last_failover,
            node_id=c.node_id,
            node_pool=c.node_pool,
            host_path=c.host_path,
            capacity_bytes=c.capacity_bytes,
        )
    host_volumes.put_changed(tx, volume)


def apply_host_volume_operations_set(tx: Transaction, c: commands.HostVolumeOperationsSet) -> None:
    for change in c.changes:
        apply_host_volume_operation_set(tx, change)
    for row in c.replicas:
        volume_replicas.put(tx, row)
    evals.upsert(tx, c.evaluations)


def apply_volume_replication_set(tx: Transaction, c: commands.VolumeReplicationSet) -> None:
    for volume_id, policy in c.policies.items():
        volume_replicas.set_policy(tx, c.namespace, volume_id, policy)


def apply_volume_replicas_write(tx: Transaction, c: commands.VolumeReplicasWrite) -> None:
    volume_replicas.write(tx, added=c.added, updated=c.updated, deleted=c.deleted)
    for namespace, volume_id, epoch in c.epochs:
        volume_replicas.pass_epoch(tx, namespace, volume_id, epoch)


def apply_volume_claim_delete(tx: Transaction, c: commands.VolumeClaimDelete) -> None:
    host_volumes.delete_claim(tx, c.claim_id)


def apply_web_certificates_write(tx: Transaction, c: commands.WebCertificatesWrite) -> None:
    web_certificates.write(tx, c.rows, c.deleted)


def apply_cluster_settings_write(tx: Transaction, c: commands.ClusterSettingsWrite) -> None:
    cluster_settings.write(tx, c.rows, c.deleted, c.cas)


def apply_image_push(tx: Transaction, c: commands.ImagePush) -> None:
    images.push(tx, c.image, c.limit_bytes)


def apply_image_update(tx: Transaction, c: commands.ImageUpdate) -> None:
    images.update(
        tx,
        c.key,
        c.create_index,
        added=c.added,
        removed=c.removed,
        unused_since=c.unused_since,
        backup_time=c.backup_time,
        platform=c.platform,
    )


def apply_image_delete(tx: Transaction, c: commands.ImageDelete) -> None:
    images.delete(tx, c.key, c.modify_index)


def apply_run_blobs_store(tx: Transaction, c: commands.RunBlobsStore) -> None:
    run_files.check_quota(
        tx, c.namespace, c.blobs, c.limit_bytes, is_stdout=c.is_stdout, owner=c.owner
    )
    run_files.store(
        tx, c.namespace, c.blobs, c.nodes, c.alloc_id, is_stdout=c.is_stdout, owner=c.owner
    )


def apply_run_blobs_move(tx: Transaction, c: commands.RunBlobsMove) -> None:
    run_files.move(tx, c.namespace, c.digests, c.nodes)


def apply_run_blobs_delete(tx: Transaction, c: commands.RunBlobsDelete) -> None:
    run_files.delete(tx, c.keys, c.unused_index)
