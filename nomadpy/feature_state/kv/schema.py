"""Declare the tables of the KV store and its sessions."""

from operator import attrgetter

from nomadpy.models.consul.kv import StoredEntry, Tombstone, stored_bytes
from nomadpy.models.consul.sessions import LockDelay, Session
from nomadpy.models.quotas import usage
from nomadpy.state.engine.table import Amounts, SumSpec, TableSpec

KVKey = tuple[str, str]
"""Namespace and key."""
SessionKey = tuple[str, str]
"""Namespace and session ID."""


def _use_of_kv_entry(entry: StoredEntry) -> tuple[str, Amounts]:
    return entry.namespace, {usage.VARIABLES: stored_bytes(entry), usage.KV_KEYS: 1}


KV: TableSpec[KVKey, StoredEntry] = TableSpec(
    "kv",
    key_type=KVKey,
    row_type=StoredEntry,
    indexes={
        "root_key": lambda entry: entry.sealed and entry.sealed.key_id,
        "locked": lambda entry: entry.namespace if entry.session else None,
        "session": lambda entry: (entry.namespace, entry.session) if entry.session else None,
    },
    sums=SumSpec(
        kind=lambda entry: (entry.namespace, stored_bytes(entry)), amounts=_use_of_kv_entry
    ),
    is_plain=True,
)
KV_TOMBSTONES: TableSpec[KVKey, Tombstone] = TableSpec(
    "kv_tombstones",
    key_type=KVKey,
    row_type=Tombstone,
    indexes={"namespace": attrgetter("namespace")},
    is_plain=True,
)
SESSIONS: TableSpec[SessionKey, Session] = TableSpec(
    "sessions",
    key_type=SessionKey,
    row_type=Session,
    indexes={
        "namespace": attrgetter("namespace"),
        "node": attrgetter("node_id"),
        "catalog": lambda session: session.depends_on_catalog or None,
        "catalog_node": lambda session: (
            session.node.lower() if session.depends_on_catalog else None
        ),
        "on_server": lambda session: session.on_server or None,
    },
)
LOCK_DELAYS: TableSpec[KVKey, LockDelay] = TableSpec(
    "lock_delays", key_type=KVKey, row_type=LockDelay
)
