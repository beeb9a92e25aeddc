"""Reads and writes of cluster-wide settings."""

from __future__ import annotations

from collections.abc import Iterable

from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.operator import retire_rekeyed


def settings_index(state: Snapshot | Transaction) -> int:
    """Return the index of the last change, or 0 if there are no settings."""
    return state.table_index(CLUSTER_SETTINGS.name) if len(state.rows(CLUSTER_SETTINGS)) else 0


def write(tx: Transaction, rows: Iterable[StoredSetting], deleted: Iterable[str], cas: int) -> None:
    """Delete and store settings. Raises ConflictError if any has changed since the index `cas`."""
    if cas != settings_index(tx):
        raise ConflictError("the cluster's settings were changed at the same time; try again")
    for name in deleted:
        tx.delete(CLUSTER_SETTINGS, name)
    active = tx.active_root_key()
    for row in rows:
        if row.sealed is not None and (active is None or active.key_id != row.sealed.key_id):
            raise ConflictError("the root key was rotated at the same time; try again")
        tx.put(CLUSTER_SETTINGS, row.name, row)
    retire_rekeyed(tx)
