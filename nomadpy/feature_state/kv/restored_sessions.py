"""Keep sessions and their locks when a snapshot is restored. See state/tables/restored_locks.py."""

from nomadpy.feature_state.kv import sessions
from nomadpy.feature_state.kv.restored_databases import keep_members
from nomadpy.feature_state.kv.schema import KV, KV_TOMBSTONES, LOCK_DELAYS, SESSIONS
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.restored_locks import carry_over, copy_root_key


def keep_sessions(before: Snapshot, restored: Snapshot) -> Snapshot:
    """Return `restored` with the sessions, lock delays, locked keys and database members of `before`."""
    return carry_over(before, restored, _release_sessions, _copy_current)


def _copy_current(tx: Transaction, before: Snapshot) -> None:
    _copy_sessions(tx, before)
    keep_members(tx, before)


def _release_sessions(tx: Transaction, saved: Snapshot) -> None:
    for session in values(saved.rows(SESSIONS)):
        sessions.invalidate(tx, (session.namespace, session.id))
    for delay in list(values(tx.rows(LOCK_DELAYS))):
        tx.delete(LOCK_DELAYS, (delay.namespace, delay.key))


def _copy_sessions(tx: Transaction, before: Snapshot) -> None:
    for delay in values(before.rows(LOCK_DELAYS)):
        if tx.namespace(delay.namespace):
            tx.put(LOCK_DELAYS, (delay.namespace, delay.key), delay)
    for session in values(before.rows(SESSIONS)):
        if not tx.namespace(session.namespace):
            continue
        name = (session.namespace, session.id)
        tx.put(SESSIONS, name, session)
        for entry in sessions.held_by(before, name):
            copy_root_key(tx, before, entry.sealed)
            tx.put(KV, (entry.namespace, entry.key), entry)
            tx.delete(KV_TOMBSTONES, (entry.namespace, entry.key))
        if not session.ttl_ns and not sessions.is_valid(tx, session):
            # The snapshot lacks its node or a check, so nothing else would ever end it.
            sessions.invalidate(tx, name)
