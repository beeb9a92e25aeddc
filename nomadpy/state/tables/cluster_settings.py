"""Reads and writes of cluster-wide settings, which include the grants of stacks."""

from collections.abc import Iterable

import msgspec

from nomadpy.models.access.grant import (
    Grant,
)
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.operator import retire_rekeyed

_GRANT = "grant."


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
        if row.name.startswith(_GRANT):
            name = msgspec.json.decode(row.value, type=Grant).namespace
            if (namespace := tx.namespace(name)) is None or namespace.team:
                raise InvalidRequestError(
                    f'cannot grant in namespace "{name}": use one that exists and is not a team namespace'
                )
        tx.put(CLUSTER_SETTINGS, row.name, row)
    retire_rekeyed(tx)


def grant_key(grant: Grant) -> str:
    """Return the name of the setting that stores a grant."""
    return f"{_GRANT}{grant.namespace}/{grant.stack}/{grant.access}"


def grants(state: Snapshot | Transaction) -> list[Grant]:
    """Return all grants, ordered by namespace and stack."""
    rows = (row for row in values(state.rows(CLUSTER_SETTINGS)) if row.name.startswith(_GRANT))
    return sorted((msgspec.json.decode(row.value, type=Grant) for row in rows), key=grant_key)


def delete_grants(tx: Transaction, namespace: str | None = None) -> None:
    """Delete the grants of one namespace, or of all."""
    for grant in grants(tx):
        if namespace in (None, grant.namespace):
            tx.delete(CLUSTER_SETTINGS, grant_key(grant))
