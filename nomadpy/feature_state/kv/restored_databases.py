"""Keep a restore from making a former primary of a `nomadpy postgres` database the primary again.

Patroni records in the KV store which member is the primary, and which others have every commit. A restore does not rewind
the members, so a snapshot's record is out of date if there has been a failover since.
"""

from nomadpy.feature_state.kv import entries
from nomadpy.feature_state.kv.schema import KV, KV_TOMBSTONES
from nomadpy.models.job_owner import owning_database
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.restored_locks import copy_root_key

SINCE_FORMAT = 16
_SETTINGS = "config"
"""The key with the user's parameters, which a restore rolls back like the job."""


def knows_database(running: Snapshot, namespace: str, database_id: str) -> bool:
    """Return whether a restore keeps the running cluster's record of a database's members."""
    is_initialized = entries.find(running, namespace, f"service/{database_id}/initialize")
    return running.log_format() >= SINCE_FORMAT and is_initialized is not None


def keep_members(tx: Transaction, before: Snapshot) -> None:
    """Keep the current record of each database. Without one, delete the snapshot's primary lock, which forces an election."""
    if before.log_format() < SINCE_FORMAT:
        return
    for job in list(tx.jobs()):
        if not (database_id := owning_database(job)):
            continue
        prefix = f"service/{database_id}/"
        if knows_database(before, job.namespace, database_id):
            _copy_record(tx, before, job.namespace, prefix)
        elif entries.find(before, job.namespace, f"{prefix}leader") is None:
            # Its holder would promote itself without comparing its WAL with the other members'.
            entries.delete(tx, job.namespace, [f"{prefix}leader"])


def _copy_record(tx: Transaction, before: Snapshot, namespace: str, prefix: str) -> None:
    settings = prefix + _SETTINGS
    # `keep_sessions` has already copied the locked keys, or released them if their session ended.
    saved = [entry for entry in entries.tree(tx, namespace, prefix) if not entry.session]
    entries.delete(tx, namespace, [entry.key for entry in saved if entry.key != settings])
    for entry in entries.tree(before, namespace, prefix):
        if not entry.session and entries.find(tx, namespace, entry.key) is None:
            copy_root_key(tx, before, entry.sealed)
            tx.put(KV, (namespace, entry.key), entry)
            tx.delete(KV_TOMBSTONES, (namespace, entry.key))
