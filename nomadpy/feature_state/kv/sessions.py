"""Create and invalidate sessions.

A session ends in the same transaction in which its node goes down or one of its checks fails. TTLs
and lock delays are timed by the leader (server/integrations/kv/session_timers.py), and end through the log.
"""

import functools
from collections.abc import Callable, Iterable

import msgspec

from nomadpy.feature_state.catalog.nodes import check_status, node_entry
from nomadpy.feature_state.catalog.schema import CATALOG_NODES
from nomadpy.feature_state.kv import entries
from nomadpy.feature_state.kv.schema import KV, LOCK_DELAYS, SESSIONS, SessionKey
from nomadpy.models.consul.kv import StoredEntry
from nomadpy.models.consul.sessions import MAX_NAMESPACE_SESSIONS, NODE_CHECK, LockDelay, Session
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables.services import SILENT


def create(tx: Transaction, session: Session) -> None:
    """Store a session. Raises InvalidRequestError if its node or a check is missing or failing."""
    namespace = session.namespace
    entries.require_namespace(tx, namespace)
    if tx.rows(SESSIONS).count("namespace", namespace) >= MAX_NAMESPACE_SESSIONS:
        raise InvalidRequestError(
            f'namespace "{namespace}" has reached its limit of {MAX_NAMESPACE_SESSIONS} sessions; '
            "destroy unused sessions, or give them a TTL"
        )
    problem = _problem(tx, session, functools.partial(check_status, tx))
    if problem:
        raise InvalidRequestError(problem, status=500)
    stored = msgspec.structs.replace(session, create_index=tx.index)
    tx.put(SESSIONS, (namespace, session.id), stored)


def invalidate(tx: Transaction, name: SessionKey) -> None:
    """End a session, if it exists. Its keys cannot be locked again until its lock delay has passed."""
    session = tx.delete(SESSIONS, name)
    if session is None:
        return
    held = held_by(tx, name)
    if session.behavior == "delete":
        entries.delete(tx, session.namespace, [entry.key for entry in held])
    for entry in held:
        key = (entry.namespace, entry.key)
        if session.behavior == "release":
            released = msgspec.structs.replace(entry, session="", modify_index=tx.index)
            tx.put(KV, key, released)
        if session.lock_delay_ns > 0:
            tx.put(LOCK_DELAYS, key, LockDelay(*key, session.lock_delay_ns, tx.index))


def is_valid(reads: Reads, session: Session) -> bool:
    """Whether the session's node and checks exist and are not failing."""
    return not _problem(reads, session, functools.partial(check_status, reads))


def held_by(reads: Reads, name: SessionKey) -> list[StoredEntry]:
    """Return the entries that a session has locked."""
    return select(reads.rows(KV), "session", name)


def end_lock_delay(tx: Transaction, namespace: str, key: str, index: int) -> None:
    """End the lock delay that began at `index`, but not a later one."""
    delay = tx.rows(LOCK_DELAYS).get((namespace, key))
    if delay is not None and delay.index == index:
        tx.delete(LOCK_DELAYS, (namespace, key))


def follow(tx: Transaction, changes: Iterable[Change], _ended: object) -> None:
    """Invalidate the sessions that lost their node, check or namespace in these changes."""
    suspects: list[Session] = []
    for change in changes:
        if change.table == schema.NODES.name:
            if change.after is None or change.after.status in SILENT:
                suspects += select(tx.rows(SESSIONS), "node", change.key)
        elif change.table == schema.NAMESPACES.name and change.after is None:
            for name in tx.rows(SESSIONS).members("namespace", change.key):
                invalidate(tx, name)
            entries.drop_tombstones(tx, change.key)
    if tx.rows(SESSIONS).count("catalog", True):
        # The catalog's own upkeep has added to the changes.
        for node in dict.fromkeys(_node_of(tx, change).lower() for change in tx.changes()):
            suspects += select(tx.rows(SESSIONS), "catalog_node", node)
    if not suspects:
        return
    status_of = functools.cache(functools.partial(check_status, tx))
    for session in suspects:
        if _problem(tx, session, status_of):
            invalidate(tx, (session.namespace, session.id))


def _node_of(reads: Reads, change: Change) -> str:
    """Return the name of the node whose checks a change can affect, or ""."""
    row = change.before or change.after
    if change.table == CATALOG_NODES.name:
        return str(row.name)
    if change.table == schema.SERVICE_DETAILS.name:
        if row.node:
            return str(row.node)
        row = reads.service(*change.key)
    elif change.table != schema.SERVICES.name:
        return ""
    node = row and reads.node(row.node_id)
    return node.name if node else ""


def _problem(
    reads: Reads, session: Session, status_of: Callable[[str, str, str], str | None]
) -> str:
    """Return why the session cannot exist, or "". `status_of` takes a namespace, a node and a check."""
    node = reads.node(session.node_id)
    if not session.on_server:
        session_node = (
            node if session.node_id else node_entry(reads, session.namespace, session.node)
        )
        if session_node is None:
            return "Missing node registration"
    for check in session.all_checks:
        status: str | None
        if check == NODE_CHECK and session.node_id:
            status = "critical" if node and node.status in SILENT else "passing"
        else:
            status = status_of(session.namespace, session.node, check)
        if status is None:
            return f"Missing check '{check}' registration"
        if status == "critical":
            return f"Check '{check}' is in critical state"
    return ""
