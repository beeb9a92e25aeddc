"""Writes of cluster-wide data: scheduler and autopilot settings, root keys, the cluster's id."""

import msgspec

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import ClusterMetadata
from nomadpy.state.tables import unchecked_plugins

OVERSUBSCRIPTION_FORMAT = 16


def set_scheduler_config(tx: Transaction, config: SchedulerConfiguration, cas: int | None) -> bool:
    """Set the scheduler settings; with `cas` only if it is their ModifyIndex. Return whether they were set."""
    existing = tx.scheduler_config()
    if cas is not None and cas != existing.modify_index:
        return False
    config = msgspec.structs.replace(
        config, create_index=existing.create_index or tx.index, modify_index=tx.index
    )
    tx.put(schema.SCHEDULER_CONFIG, schema.ONLY, config)
    return True


def set_autopilot_config(tx: Transaction, config: AutopilotConfiguration, cas: int | None) -> bool:
    """Set the autopilot settings; with `cas` only if it is their ModifyIndex. Return whether they were set."""
    existing = tx.autopilot_config()
    if cas is not None and cas != existing.modify_index:
        return False
    config = msgspec.structs.replace(
        config, create_index=existing.create_index or tx.index, modify_index=tx.index
    )
    tx.put(schema.AUTOPILOT, schema.ONLY, config)
    return True


def upsert_root_key(tx: Transaction, key: RootKey, *, full: bool = False) -> None:
    """Store a root key. If it is active, the previous active key becomes inactive but still verifies signatures.

    With `full`, all other keys except prepublished ones are marked for rekeying.
    """
    existing = tx.root_key(key.key_id)
    if key.state not in ("active", "prepublished") and not key.retired_time:
        # Its retirement time is unknown, so conservatively use the current time.
        key = msgspec.structs.replace(key, retired_time=tx.now_ns)
    key = msgspec.structs.replace(
        key,
        create_index=tx.index if existing is None else existing.create_index,
        create_time=key.create_time or tx.now_ns,
        modify_index=tx.index,
    )
    if key.state == "active":
        for other in tx.root_keys():
            if other.key_id == key.key_id or other.state == "prepublished":
                continue
            if other.state == "active" or (full and other.state == "inactive"):
                other = msgspec.structs.replace(
                    other,
                    state="rekeying" if full else "inactive",
                    retired_time=other.retired_time or tx.now_ns,
                    modify_index=tx.index,
                )
                tx.put(schema.ROOT_KEYS, other.key_id, other)
    tx.put(schema.ROOT_KEYS, key.key_id, key)


def delete_root_key(tx: Transaction, key_id: str, *, force: bool = False) -> None:
    """Remove a root key. Raises NotFoundError, or InvalidRequestError if it is active or still encrypts a variable.

    force: remove it even if it encrypts variables, which makes them unreadable.
    """
    key = tx.root_key(key_id)
    if key is None:
        raise NotFoundError("root key metadata not found", status=500)
    if key.state == "active":
        raise InvalidRequestError(
            "active root key cannot be deleted - call rotate first", status=500
        )
    if not force and tx.encrypted_with(key_id):
        raise InvalidRequestError("root key in use, cannot delete", status=500)
    tx.delete(schema.ROOT_KEYS, key_id)


def retire_rekeyed(tx: Transaction) -> None:
    """Mark root keys inactive once all of their variables and KV entries have been re-encrypted."""
    for key in tx.root_keys():
        if key.state == "rekeying" and not tx.encrypted_with(key.key_id):
            key = msgspec.structs.replace(key, state="inactive", modify_index=tx.index)
            tx.put(schema.ROOT_KEYS, key.key_id, key)


def set_cluster_metadata(
    tx: Transaction, cluster_id: str, *, log_format: int = 1
) -> ClusterMetadata:
    """Set the cluster ID and initial log format unless they are already set, and return the stored metadata."""
    existing = tx.cluster_metadata()
    if existing is not None:
        return existing
    metadata = ClusterMetadata(cluster_id=cluster_id, create_time=tx.now_ns, log_format=log_format)
    tx.put(schema.CLUSTER, schema.ONLY, metadata)
    return metadata


def raise_log_format(tx: Transaction, version: int) -> None:
    """Raise the log format. Raises ConflictError unless `version` is higher than the current one."""
    existing = tx.cluster_metadata()
    if existing is None or version <= existing.log_format:
        raise ConflictError(
            f"the log is of format {tx.log_format()} already, or the cluster has no id yet"
        )
    if existing.log_format < unchecked_plugins.MARK_FORMAT <= version:
        unchecked_plugins.mark(tx)
    tx.put(schema.CLUSTER, schema.ONLY, msgspec.structs.replace(existing, log_format=version))
    _migrate(tx, existing.log_format)


def migrated(restored: Snapshot, saved_format: int, now_ns: int) -> Snapshot:
    """Return a restored state with the changes that finalization has made since its snapshot's format."""
    if saved_format >= restored.log_format():
        return restored
    store = StateStore(restored.schema)
    store.replace(
        Snapshot(restored.index - 1, restored.tables, restored.table_indexes, restored.schema)
    )
    with store.transaction(restored.index, now_ns) as tx:
        _migrate(tx, saved_format)
    return store.snapshot()


def _migrate(tx: Transaction, before: int) -> None:
    version = tx.log_format()
    for since_format, migrate in tx.schema.migrations:
        if before < since_format <= version:
            migrate(tx)


def enable_oversubscription(tx: Transaction) -> None:
    """Apply the new default, unless an operator has changed the scheduler's settings."""
    config = tx.scheduler_config()
    if config.create_index and config.create_index == config.modify_index:
        enabled = msgspec.structs.replace(config, memory_oversubscription_enabled=True)
        set_scheduler_config(tx, enabled, None)
