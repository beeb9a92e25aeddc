"""Apply commands for variables and host volumes."""

from __future__ import annotations

from nomadpy.fsm import commands
from nomadpy.fsm.handlers import Handlers
from nomadpy.models.access.variable import HeldLock
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import host_volumes, operator, variables


def _variable_set(tx: Transaction, c: commands.VariableSet) -> object:
    return variables.store(tx, c.namespace, c.path, c.sealed, cas=c.cas, lock_id=c.lock_id)


def _variable_delete(tx: Transaction, c: commands.VariableDelete) -> object:
    return variables.delete(tx, c.namespace, c.path, cas=c.cas)


def _variable_lock(tx: Transaction, c: commands.VariableLock) -> object:
    return variables.lock(
        tx,
        c.namespace,
        c.path,
        c.sealed,
        HeldLock(id=c.lock_id, ttl=c.ttl, delay=c.delay),
        keep=c.keep,
        held_id=c.held_id,
    )


def _variable_unlock(tx: Transaction, c: commands.VariableUnlock) -> object:
    return variables.unlock(tx, c.namespace, c.path, c.lock_id, c.reason)


def _variable_reseal(tx: Transaction, c: commands.VariableReseal) -> None:
    for item in c.variables:
        variables.reseal(tx, item.namespace, item.path, was=item.was, sealed=item.sealed)
    operator.retire_rekeyed(tx)


def _host_volume_upsert(tx: Transaction, c: commands.HostVolumeUpsert) -> object:
    return host_volumes.upsert(tx, c.volumes)


def _host_volume_delete(tx: Transaction, c: commands.HostVolumeDelete) -> None:
    host_volumes.delete(tx, c.namespace, c.ids)


def _volume_claim_delete(tx: Transaction, c: commands.VolumeClaimDelete) -> None:
    host_volumes.delete_claim(tx, c.claim_id)


HANDLERS: Handlers = {
    commands.VariableSet: _variable_set,
    commands.VariableDelete: _variable_delete,
    commands.VariableLock: _variable_lock,
    commands.VariableUnlock: _variable_unlock,
    commands.VariableReseal: _variable_reseal,
    commands.HostVolumeUpsert: _host_volume_upsert,
    commands.HostVolumeDelete: _host_volume_delete,
    commands.VolumeClaimDelete: _volume_claim_delete,
}
