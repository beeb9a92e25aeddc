"""Keep locks with their current holders when a snapshot is restored.

A restore does not rewind the processes that hold locks. Handing a lock back to its former holder would give it two owners, and
would let a database promote a replica that lacks the latest commits.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from nomadpy.models.access.variable import Sealed
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableWriter
from nomadpy.state.engine.transaction import Transaction

SINCE_FORMAT = 11


def keep_holders(before: Snapshot, restored: Snapshot) -> Snapshot:
    """Return `restored` with the locked variables of `before`."""
    return carry_over(before, restored, _release_variables, _copy_variables)


def carry_over(
    before: Snapshot,
    restored: Snapshot,
    release: Callable[[Transaction, Snapshot], None],
    copy: Callable[[Transaction, Snapshot], None],
) -> Snapshot:
    """Return `restored` after releasing its locks of one kind, and copying those that are held in `before`.

    Locks in a snapshot of another cluster are not released, because their holders may still be running.
    """
    if before.log_format() < SINCE_FORMAT:
        return restored
    tables = {}

    def commit(_: Transaction, writers: dict[str, TableWriter[Any, Any]]) -> None:
        tables.update({name: writer.commit() for name, writer in writers.items()})

    with Transaction(restored, restored.index, 0, "", commit) as tx:
        if _cluster_id(before) == _cluster_id(restored):
            release(tx, restored)
        copy(tx, before)
    return restored.with_tables(tables)


def _cluster_id(snapshot: Snapshot) -> str:
    metadata = snapshot.cluster_metadata()
    return metadata.cluster_id if metadata else ""


def _release_variables(tx: Transaction, saved: Snapshot) -> None:
    for variable in saved.locked_variables():
        released = replace(variable, lock=None, modify_index=tx.index)
        tx.put(schema.VARIABLES, (variable.namespace, variable.path), released)


def _copy_variables(tx: Transaction, before: Snapshot) -> None:
    for variable in before.locked_variables():
        if tx.namespace(variable.namespace):
            copy_root_key(tx, before, variable.sealed)
            tx.put(schema.VARIABLES, (variable.namespace, variable.path), variable)


def copy_root_key(tx: Transaction, before: Snapshot, sealed: Sealed | None) -> None:
    """Keep a root key that is newer than the snapshot as `rekeying`, so that it is retired once nothing uses it."""
    if sealed is not None and tx.root_key(sealed.key_id) is None:
        key = before.root_key(sealed.key_id)
        if key is not None:
            tx.put(schema.ROOT_KEYS, key.key_id, replace(key, state="rekeying"))
