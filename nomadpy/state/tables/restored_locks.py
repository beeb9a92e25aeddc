"""Keep locks with their current holders when a snapshot is restored.

A restore does not rewind the processes that hold locks. Handing a lock back to its former holder would give it two owners, and
would let a database promote a replica that lacks the latest commits.
"""

from typing import Any

from msgspec.structs import replace

from nomadpy.models.access.variable import Sealed
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableWriter, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.kv import sessions

SINCE_FORMAT = 11


def keep_holders(before: Snapshot, restored: Snapshot) -> Snapshot:
    """Return `restored` with the sessions, lock delays, locked keys and locked variables of `before`.

    Locks in a snapshot of another cluster are kept too, because their holders may still be running.
    """
    if before.log_format() < SINCE_FORMAT:
        return restored
    tables = dict(restored.tables)

    def commit(_: Transaction, writers: dict[str, TableWriter[Any, Any]]) -> None:
        tables.update((name, writer.commit()) for name, writer in writers.items())

    with Transaction(restored, restored.index, 0, "", commit) as tx:
        if _cluster_id(before) == _cluster_id(restored):
            _release_saved_locks(tx, restored)
        _copy_sessions(tx, before)
        _copy_variables(tx, before)
    return restored.with_tables(tables)


def _cluster_id(snapshot: Snapshot) -> str:
    metadata = snapshot.cluster_metadata()
    return metadata.cluster_id if metadata else ""


def _release_saved_locks(tx: Transaction, saved: Snapshot) -> None:
    """Those that are still held are copied back afterward."""
    for session in values(saved.rows(schema.SESSIONS)):
        sessions.invalidate(tx, (session.namespace, session.id))
    for delay in list(values(tx.rows(schema.LOCK_DELAYS))):
        tx.delete(schema.LOCK_DELAYS, (delay.namespace, delay.key))
    for variable in saved.locked_variables():
        released = replace(variable, lock=None, modify_index=tx.index)
        tx.put(schema.VARIABLES, (variable.namespace, variable.path), released)


def _copy_sessions(tx: Transaction, before: Snapshot) -> None:
    for delay in values(before.rows(schema.LOCK_DELAYS)):
        if tx.namespace(delay.namespace):
            tx.put(schema.LOCK_DELAYS, (delay.namespace, delay.key), delay)
    for session in values(before.rows(schema.SESSIONS)):
        if not tx.namespace(session.namespace):
            continue
        name = (session.namespace, session.id)
        tx.put(schema.SESSIONS, name, session)
        for entry in sessions.held_by(before, name):
            _copy_root_key(tx, before, entry.sealed)
            tx.put(schema.KV, (entry.namespace, entry.key), entry)
            tx.delete(schema.KV_TOMBSTONES, (entry.namespace, entry.key))
        if not session.ttl_ns and not sessions.is_valid(tx, session):
            # The snapshot lacks its node or a check, so nothing else would ever end it.
            sessions.invalidate(tx, name)


def _copy_variables(tx: Transaction, before: Snapshot) -> None:
    for variable in before.locked_variables():
        if tx.namespace(variable.namespace):
            _copy_root_key(tx, before, variable.sealed)
            tx.put(schema.VARIABLES, (variable.namespace, variable.path), variable)


def _copy_root_key(tx: Transaction, before: Snapshot, sealed: Sealed | None) -> None:
    """A key that is newer than the snapshot is kept as `rekeying`, so that it is retired once nothing uses it."""
    if sealed is not None and tx.root_key(sealed.key_id) is None:
        key = before.root_key(sealed.key_id)
        if key is not None:
            tx.put(schema.ROOT_KEYS, key.key_id, replace(key, state="rekeying"))
