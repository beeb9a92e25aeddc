"""Reads and writes for the releases of stacks. Only a stack's newest release can be unfinished."""

from __future__ import annotations

from msgspec.structs import replace

from nomadpy.models.stacks.history import MAX_RELEASES, SUBMITTED, SUPERSEDED
from nomadpy.models.stacks.release import ReleaseFailure, StoredRelease
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RELEASES

_KEPT_ATTEMPTS = 3
"""A command may still be reading the result of an attempt that a later one with the same number has replaced."""


def of_stack(reads: Reads, namespace: str, stack: str) -> list[StoredRelease]:
    """Return a stack's releases, newest first."""
    rows = select(reads.rows(RELEASES), "stack", (namespace, stack))
    return sorted(rows, key=lambda row: -row.release.create_index)


def newest(reads: Reads, namespace: str, stack: str) -> StoredRelease | None:
    """Return a stack's newest release."""
    return next(iter(of_stack(reads, namespace, stack)), None)


def put(tx: Transaction, row: StoredRelease) -> None:
    """Store a release. A new one ends its predecessor, and displaces the oldest."""
    release = row.release
    if not release.create_index:
        earlier = of_stack(tx, release.namespace, release.stack)
        if earlier and earlier[0].release.phase != "done":
            _store(tx, _superseded(earlier[0]))
        _forget_oldest(tx, earlier)
        row = row.updated(create_index=tx.index, submit_time=tx.now_ns)
    _store(tx, row)


def _superseded(row: StoredRelease) -> StoredRelease:
    if row.release.status != SUBMITTED:
        return row.updated(phase="done")
    reason = "Another command deployed the stack during this deployment"
    failure = ReleaseFailure(cause="replaced", reason=reason)
    return row.updated(phase="done", status=SUPERSEDED, failure=failure)


def _forget_oldest(tx: Transaction, rows: list[StoredRelease]) -> None:
    numbers: set[int] = set()
    for position, row in enumerate(rows):
        is_needed = row.release.number not in numbers and len(numbers) < MAX_RELEASES
        if position >= _KEPT_ATTEMPTS and not is_needed:
            tx.delete(RELEASES, row.release.id)
        numbers.add(row.release.number)


def _store(tx: Transaction, row: StoredRelease) -> None:
    if row.release.phase == "done":
        row = replace(row, staged={}, restarts={})
    tx.put(RELEASES, row.release.id, row.updated(modify_index=tx.index, modify_time=tx.now_ns))
