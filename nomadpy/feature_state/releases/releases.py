"""Reads and writes for the releases of stacks. Apart from scalings, only a stack's newest release can be unfinished."""

from msgspec import UNSET
from msgspec.structs import replace

from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.models.stacks.history import (
    DEPLOYED,
    FAILED,
    MAX_RELEASES,
    SUBMITTED,
    SUPERSEDED,
    Release,
    ReleaseList,
)
from nomadpy.models.stacks.observations import MAX_OBSERVATIONS, OBSERVATIONS_FORMAT, Observation
from nomadpy.models.stacks.release import ReleaseFailure, StackRelease, StoredRelease
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

_KEPT_ATTEMPTS = 3
"""A command may still be reading the result of an attempt that a later one with the same number has replaced."""
_KEPT_SCALINGS = 20


def of_stack(reads: Reads, namespace: str, stack: str) -> list[StoredRelease]:
    """Return a stack's releases other than scalings, newest first."""
    return _newest_first(select(reads.rows(RELEASES), "stack", (namespace, stack)))


def _newest_first(rows: list[StoredRelease]) -> list[StoredRelease]:
    return sorted(rows, key=lambda row: -row.release.create_index)


def newest(reads: Reads, namespace: str, stack: str) -> StoredRelease | None:
    """Return a stack's newest release."""
    return next(iter(of_stack(reads, namespace, stack)), None)


def passed(reads: Reads, namespace: str, stack: str, history: ReleaseList) -> list[Release]:
    """Return the releases in a stack's history that a revert may return to, oldest first."""
    attempts = reversed(of_stack(reads, namespace, stack))
    has_passed = {row.release.history_time: row.has_passed for row in attempts}
    return [
        entry
        for entry in history.releases
        if entry.status == DEPLOYED and has_passed.get(entry.time_ns, True)
    ]


def predecessor_index(reads: Reads, release: StackRelease) -> int:
    """Return the modify index of the row that a write of this release replaces or follows, or 0."""
    if release.is_scaling:
        row = reads.rows(RELEASES).get(release.id)
    else:
        row = newest(reads, release.namespace, release.stack)
    return row.release.modify_index if row else 0


def put(tx: Transaction, row: StoredRelease) -> None:
    """Store a release. A new one ends its predecessor, and displaces the oldest."""
    release = row.release
    if not release.create_index:
        if release.is_scaling:
            _make_room_for_scaling(tx, release)
        else:
            _end_predecessor(tx, release)
        row = row.updated(create_index=tx.index, submit_time=tx.now_ns)
    for overlapped in row.overlapped or ():
        earlier = tx.rows(RELEASES).get(overlapped.id)
        is_undone = overlapped.number > row.fallback.number
        if is_undone and earlier and earlier.release.status == DEPLOYED:
            _store(tx, earlier.updated(status=FAILED, failure=release.failure))
    stored = tx.rows(RELEASES).get(release.id)
    _store(tx, replace(row, observations=stored.observations if stored else UNSET))


def observe(tx: Transaction, release_id: str, observation: Observation) -> None:
    """Add an observation, unless the release has ended."""
    row = tx.rows(RELEASES).get(release_id)
    if row and row.release.phase != "done":
        observations = (*(row.observations or ()), observation)[-MAX_OBSERVATIONS:]
        tx.put(RELEASES, release_id, replace(row, observations=observations))


def _make_room_for_scaling(tx: Transaction, release: StackRelease) -> None:
    earlier = _newest_first(select(tx.rows(RELEASES), "scaled", (release.namespace, release.stack)))
    for row in earlier[_KEPT_SCALINGS - 1 :]:
        tx.delete(RELEASES, row.release.id)


def _end_predecessor(tx: Transaction, release: StackRelease) -> None:
    earlier = of_stack(tx, release.namespace, release.stack)
    if earlier and earlier[0].release.phase != "done":
        row = _superseded(earlier[0])
        if tx.log_format() >= OBSERVATIONS_FORMAT and not row.release.verdict:
            row = _unproven(row)
        _store(tx, row)
    _forget_oldest(tx, earlier)


def _superseded(row: StoredRelease) -> StoredRelease:
    if row.release.status != SUBMITTED:
        return row.updated(phase="done")
    reason = "Another command deployed the stack during this deployment"
    failure = ReleaseFailure(cause="replaced", reason=reason)
    return row.updated(phase="done", status=SUPERSEDED, failure=failure)


def _unproven(row: StoredRelease) -> StoredRelease:
    note = "The next release began before this one had passed, so no revert returns to it."
    is_noted = row.release.status == DEPLOYED and not row.was_deployed
    return row.updated(verdict="unknown", notes=(*row.release.notes, *([note] if is_noted else [])))


def _forget_oldest(tx: Transaction, rows: list[StoredRelease]) -> None:
    numbers: set[int] = set()
    for position, row in enumerate(rows):
        is_needed = row.release.number not in numbers and len(numbers) < MAX_RELEASES
        if position >= _KEPT_ATTEMPTS and not is_needed:
            tx.delete(RELEASES, row.release.id)
        elif position >= _KEPT_ATTEMPTS and row.observations:
            tx.put(RELEASES, row.release.id, replace(row, observations=UNSET))
        numbers.add(row.release.number)


def _store(tx: Transaction, row: StoredRelease) -> None:
    if row.release.phase == "done":
        trials = {job_id: replace(trial, pages=()) for job_id, trial in row.trials.items()}
        row = replace(row, staged={}, restarts={}, trials=trials)
    tx.put(RELEASES, row.release.id, row.updated(modify_index=tx.index, modify_time=tx.now_ns))
