"""Writes of allocation leases."""

from typing import Any

from msgspec.structs import replace

from nomadpy.models.allocations.lease import Lease
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table, table_of, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import LEASES


def write(tx: Transaction, alloc_id: str, lease: Lease | None, cas: int) -> None:
    """Store or delete a lease. Raises ConflictError if it has changed, or if a stopped allocation would acquire it."""
    current = tx.rows(LEASES).get(alloc_id)
    if cas != (current.modify_index if current else 0):
        raise ConflictError(f"the lease of allocation {alloc_id} has changed")
    if lease is None:
        tx.delete(LEASES, alloc_id)
        return
    alloc = tx.alloc(alloc_id)
    if (current is None or current.expired) and (alloc is None or terminal(alloc)):
        raise ConflictError(f"allocation {alloc_id} was stopped, so it cannot acquire a lease")
    tx.put(LEASES, alloc_id, replace(lease, modify_index=tx.index))


def restored_tables(before: Snapshot, found: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return the leases after a snapshot restore. Current ones still run, and saved ones may have been acquired again."""
    leases = {row.alloc_id: replace(row, expired=False) for row in values(found.rows(LEASES))}
    leases |= {row.alloc_id: row for row in values(before.rows(LEASES))}
    return {LEASES.name: table_of(LEASES, leases.items())} if leases else {}
