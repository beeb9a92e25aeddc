"""Move results into the archive, and delete them from it. state/archived_runs.py reads it.

The leader decides what to archive and what to delete (server/workloads/runs/archive_plan.py).
"""

import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from nomadpy.models.jobs.run import (
    DELETED_NAMESPACE,
    GENERATED_KEY_PREFIX,
    KEPT_KEYS_FORMAT,
    RETENTION_TICK_NS,
    ArchiveUsage,
    EarlyDeletion,
    RunSegment,
    StoredRun,
)
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.state import archived_runs, run_locator
from nomadpy.state.archived_runs import MAX_SEGMENT_RUNS, history_key
from nomadpy.state.engine.table import ordered, select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import (
    RUN_ARCHIVE_USAGE,
    RUN_EARLY_DELETIONS,
    RUN_LOCATOR,
    RUN_NOTICES,
    RUN_SEGMENTS,
    RUNS,
)
from nomadpy.state.tables import run_limits

PROTECTED_NS = 3600 * SECOND
"""How long a caller can count on a result and its idempotency key, even if the archive is full."""
MAX_SEGMENTS_PER_ENTRY = 256
_SEGMENT_BYTES = 2000
_DIGEST_BYTES = 130

_Runs = Mapping[int, StoredRun]
"""Runs of one segment, by position."""


def add(tx: Transaction, segments: Sequence[bytes], oversized: Sequence[str]) -> None:
    """Replace results with the segments that contain them. See RunsArchive. Raises InvalidRequestError or CorruptionError."""
    if len(segments) + len(oversized) > MAX_SEGMENTS_PER_ENTRY:
        raise InvalidRequestError(f"an entry can add at most {MAX_SEGMENTS_PER_ENTRY} segments")
    numbers = itertools.count(tx.index * MAX_SEGMENTS_PER_ENTRY)
    for data in segments:
        _add_segment(tx, next(numbers), archived_runs.decode(data), data)
    for row in filter(None, map(tx.rows(RUNS).get, oversized)):
        _add_segment(tx, next(numbers), {0: row}, b"")


def _add_segment(tx: Transaction, number: int, packed: _Runs, data: bytes) -> None:
    groups = {(row.run.namespace, row.run.job_id, row.expiry_ns) for row in packed.values()}
    if len(groups) != 1 or max(packed) >= MAX_SEGMENT_RUNS:
        raise InvalidRequestError(
            f"a segment must have 1 to {MAX_SEGMENT_RUNS} results of one job that expire together"
        )
    rows = {}
    for position, row in packed.items():
        # It may have been deleted since the leader read it.
        if _can_replace(tx, row):
            tx.delete(RUNS, row.run.id)
            rows[position] = row
    if not rows:
        return
    [(namespace, job_id, expiry_ns)] = groups
    # Only the runs API sets a fingerprint. Schedules and plain jobs are never rejected, so their results must be able to go.
    has_callers = any(row.fingerprint or row.idempotency_key for row in rows.values())
    protected_ns = run_limits.clock_ns(tx) + RETENTION_TICK_NS + PROTECTED_NS
    if tx.log_format() >= KEPT_KEYS_FORMAT and any(map(_has_chosen_key, rows.values())):
        # Forgetting the key would let its caller run the work again.
        protected_ns = max(protected_ns, expiry_ns)
    segment = RunSegment(
        number=number,
        namespace=namespace,
        job_id=job_id,
        expiry_ns=expiry_ns,
        protected_ns=protected_ns if has_callers else 0,
        data=data,
        oversized=None if data else rows[0],
        deleted=tuple(position for position in packed if position not in rows),
    )
    _put(tx, segment, rows)
    for bucket, entries in _entries(number, rows).items():
        tx.put(RUN_LOCATOR, bucket, b"".join((tx.rows(RUN_LOCATOR).get(bucket) or b"", *entries)))


def _can_replace(reads: Reads, packed: StoredRun) -> bool:
    row = reads.rows(RUNS).get(packed.run.id)
    if row is None or not row.run.finished or row.run.modify_index != packed.run.modify_index:
        return False
    return reads.rows(RUN_NOTICES).get(row.run.id) is None


def delete_runs(tx: Transaction, run_ids: Iterable[str]) -> None:
    """Delete those of the runs that are archived. Their data stays until `compact` replaces it."""
    positions = defaultdict(set)
    for run_id in run_ids:
        if located := archived_runs.locate(tx, run_locator.id_name(run_id)):
            (number, position), _ = located
            positions[number].add(position)
    for number, deleted in positions.items():
        segment = tx.rows(RUN_SEGMENTS).get(number)
        assert segment is not None
        rows = archived_runs.runs_in(segment)
        _forget(tx, number, {position: rows.pop(position) for position in sorted(deleted)})
        if rows:
            _put(tx, replace(segment, deleted=tuple(sorted({*segment.deleted, *deleted}))), rows)
        else:
            _remove(tx, segment)


def compact(tx: Transaction, number: int, erased: Sequence[int], data: bytes) -> None:
    """Replace a segment's data with a version that lacks the deleted runs at the positions `erased`."""
    segment = tx.rows(RUN_SEGMENTS).get(number)
    if segment is None or not erased or not set(erased) <= set(segment.deleted):
        return
    deleted = tuple(position for position in segment.deleted if position not in erased)
    segment = replace(segment, data=data, deleted=deleted)
    _put(tx, segment, archived_runs.runs_in(segment))


def _has_chosen_key(row: StoredRun) -> bool:
    return bool(row.idempotency_key) and not row.idempotency_key.startswith(GENERATED_KEY_PREFIX)


def delete_segments(tx: Transaction, numbers: Iterable[int]) -> None:
    """Delete the segments that are not protected, and record it if they have not expired."""
    clock_ns = run_limits.clock_ns(tx)
    for segment in filter(None, map(tx.rows(RUN_SEGMENTS).get, numbers)):
        is_early = segment.expiry_ns > clock_ns
        if is_early and segment.protected_ns > clock_ns:
            continue
        rows = archived_runs.runs_in(segment)
        _forget(tx, segment.number, rows)
        _remove(tx, segment)
        if is_early:
            deletion = EarlyDeletion(
                namespace=segment.namespace,
                job_id=segment.job_id,
                time=tx.now_ns,
                finish_time=max(row.run.finish_time for row in rows.values()),
            )
            tx.put(RUN_EARLY_DELETIONS, segment.namespace, deletion)


def expired(reads: Reads, reading_ns: int) -> Iterable[RunSegment]:
    """Return the segments that have expired at a reading of the retention clock, earliest first."""
    by_expiry = ordered(reads.rows(RUN_SEGMENTS), RUN_SEGMENTS, "expiry")
    return by_expiry.between((0,), (reading_ns + 1,))


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Hide a namespace's segments and let them expire. Decoding thousands in one entry would stall the log."""
    for segment in select(tx.rows(RUN_SEGMENTS), "namespace", namespace):
        _remove(tx, segment)
        hidden = replace(segment, namespace=DELETED_NAMESPACE, expiry_ns=0, digests=(), size=0)
        tx.put(RUN_SEGMENTS, segment.number, hidden)
    tx.delete(RUN_EARLY_DELETIONS, namespace)


def _put(tx: Transaction, segment: RunSegment, rows: _Runs) -> None:
    """Store a segment with the summary of its remaining runs."""
    keys = [history_key(row) for row in rows.values()]
    digests = {file.digest for row in rows.values() for file in row.run.needed_files}
    names = sum(len(run_locator.names_of(row)) for row in rows.values())
    index_bytes = run_locator.ENTRY_BYTES * names + _DIGEST_BYTES * len(digests)
    data_bytes = segment.oversized.size if segment.oversized else len(segment.data)
    segment = replace(
        segment,
        first=min(keys),
        last=max(keys),
        states=tuple(sorted({row.run.state for row in rows.values()})),
        digests=tuple(sorted(digests)),
        size=_SEGMENT_BYTES + data_bytes + index_bytes,
    )
    before = tx.rows(RUN_SEGMENTS).get(segment.number)
    tx.put(RUN_SEGMENTS, segment.number, segment)
    _add_usage(tx, segment, segment.size - (before.size if before else 0))


def _remove(tx: Transaction, segment: RunSegment) -> None:
    tx.delete(RUN_SEGMENTS, segment.number)
    _add_usage(tx, segment, -segment.size)


def _add_usage(tx: Transaction, segment: RunSegment, added_bytes: int) -> None:
    job = (segment.namespace, segment.job_id)
    if size := run_limits.archived_bytes(tx, job) + added_bytes:
        tx.put(RUN_ARCHIVE_USAGE, job, ArchiveUsage(namespace=job[0], job_id=job[1], size=size))
    else:
        tx.delete(RUN_ARCHIVE_USAGE, job)


def _forget(tx: Transaction, number: int, rows: _Runs) -> None:
    """Remove runs from the locator."""
    for bucket, entries in _entries(number, rows).items():
        if remaining := run_locator.without(tx.rows(RUN_LOCATOR).get(bucket) or b"", entries):
            tx.put(RUN_LOCATOR, bucket, remaining)
        else:
            tx.delete(RUN_LOCATOR, bucket)


def _entries(number: int, rows: _Runs) -> dict[int, list[bytes]]:
    """Return the locator's entries for runs, by bucket."""
    entries = defaultdict(list)
    for position, row in rows.items():
        for name in run_locator.names_of(row):
            bucket, tag = run_locator.hash_of(name)
            entries[bucket].append(run_locator.entry(tag, (number, position)))
    return entries
