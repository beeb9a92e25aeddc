"""Apply commands for variables and host volumes."""

from nomadpy.fsm import commands
from nomadpy.models.access.variable import HeldLock
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import cluster_settings, host_volumes, operator, variables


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


def apply_volume_claim_delete(tx: Transaction, c: commands.VolumeClaimDelete) -> None:
    host_volumes.delete_claim(tx, c.claim_id)


def apply_cluster_settings_write(tx: Transaction, c: commands.ClusterSettingsWrite) -> None:
    cluster_settings.write(tx, c.rows, c.deleted, c.cas)
