"""Decide which results to archive, and which segments to delete early. Pure."""

import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator

import msgspec

from nomadpy.fsm.commands import RunsArchive
from nomadpy.models.jobs.run import RunSegment, StoredRun
from nomadpy.state import archived_runs
from nomadpy.state.archived_runs import MAX_SEGMENT_RUNS
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import RUN_ARCHIVE_USAGE, RUN_NOTICES, RUN_SEGMENTS, RUNS
from nomadpy.state.tables import run_limits

SPARED_RESULTS = 100
"""Each job's newest results are archived last, so that a flood does not cost other jobs their child jobs and logs."""
MAX_SEGMENT_BYTES = 256 << 10
"""Before compression. A lookup decompresses a whole segment. A larger result has a segment to itself."""
MAX_COMPRESSED_RUN_BYTES = 2 << 20
"""Half of what a log entry can hold."""
_REMAINING_SHARE = 7 / 8
"""How much of MAX_RESULT_BYTES stays in use, so that each round has enough results to fill segments."""

_Encoded = list[msgspec.Raw]
"""One or more encoded runs."""


def needs_archiving(snapshot: Snapshot, namespace: str) -> bool:
    """Whether a namespace has too many results as rows. Those with unsent notices have their own limit."""
    finished_bytes = snapshot.rows(RUNS).total(namespace).get("finished", 0)
    unsent_bytes = snapshot.rows(RUN_NOTICES).total(namespace).get("bytes", 0)
    return finished_bytes - unsent_bytes > run_limits.MAX_RESULT_BYTES


def archive_commands(snapshot: Snapshot, namespace: str) -> list[RunsArchive]:
    """Return the commands that make room among a namespace's rows. Each is at most as much work as one full segment."""
    commands = []
    groups = defaultdict(list)
    for row in _results_to_archive(snapshot, namespace):
        encoded = archived_runs.encode(row)
        if len(encoded) > MAX_COMPRESSED_RUN_BYTES:
            commands.append(RunsArchive(oversized=[row.run.id]))
        else:
            groups[row.run.job_id, row.expiry_ns].append([encoded])
    segments = [segment for runs in groups.values() for segment in map(_joined, _batches(runs))]
    compressed = (list(map(archived_runs.compress, batch)) for batch in _batches(segments))
    return commands + [RunsArchive(segments=batch) for batch in compressed]


def _batches(items: Iterable[_Encoded]) -> Iterator[list[_Encoded]]:
    """Group items so that each group's runs would fit in one segment."""
    batch: list[_Encoded] = []
    runs = size = 0
    for item in items:
        item_bytes = sum(map(len, item))
        if batch and (runs + len(item) > MAX_SEGMENT_RUNS or size + item_bytes > MAX_SEGMENT_BYTES):
            yield batch
            batch = []
            runs = size = 0
        batch.append(item)
        runs += len(item)
        size += item_bytes
    if batch:
        yield batch


def _joined(items: list[_Encoded]) -> _Encoded:
    return [run for item in items for run in item]


def _results_to_archive(snapshot: Snapshot, namespace: str) -> Iterator[StoredRun]:
    """Yield the oldest results of the jobs that have the most."""
    by_job = defaultdict(list)
    for row in run_limits.expired(snapshot, namespace, float("inf")):
        if snapshot.rows(RUN_NOTICES).get(row.run.id) is None:
            by_job[row.run.job_id].append(row)
    excess_bytes = -int(run_limits.MAX_RESULT_BYTES * _REMAINING_SHARE)
    candidates = []
    for job_id, rows in by_job.items():
        excess_bytes += sum(row.size for row in rows)
        rows.sort(key=lambda row: (row.run.modify_index, row.run.id), reverse=True)
        # The health of a job with workers depends on the row of its last result.
        keeps_last = not rows[0].run.run_job_id and snapshot.job(namespace, job_id) is not None
        for newer_results, row in enumerate(rows):
            if newer_results or not keeps_last:
                rank = -newer_results if newer_results >= SPARED_RESULTS else 0
                candidates.append((rank, row.run.modify_index, row.run.id, row))
    for *_, row in sorted(candidates):
        if excess_bytes <= 0:
            return
        excess_bytes -= row.size
        yield row


def segments_to_delete_early(snapshot: Snapshot, namespace: str) -> list[int]:
    """Return the numbers of the oldest segments of the largest jobs, until the archive is within its limit."""
    excess_bytes = run_limits.archive_excess_bytes(snapshot, namespace)
    usage = select(snapshot.rows(RUN_ARCHIVE_USAGE), "namespace", namespace)
    largest_first = [(-job.size, job.job_id) for job in usage]
    heapq.heapify(largest_first)
    unprotected: dict[str, Iterator[RunSegment]] = {}
    numbers = []
    while excess_bytes > 0 and largest_first:
        negative_size, job_id = heapq.heappop(largest_first)
        if job_id not in unprotected:
            unprotected[job_id] = _unprotected(snapshot, namespace, job_id)
        if segment := next(unprotected[job_id], None):
            numbers.append(segment.number)
            excess_bytes -= segment.size
            heapq.heappush(largest_first, (negative_size + segment.size, job_id))
        elif -negative_size >= run_limits.RESERVE_BYTES:
            # This job is a flood. Its runs are rejected until its results are older, and the other jobs keep theirs.
            break
    return numbers


def _unprotected(snapshot: Snapshot, namespace: str, job_id: str) -> Iterator[RunSegment]:
    clock_ns = run_limits.clock_ns(snapshot)
    segments = select(snapshot.rows(RUN_SEGMENTS), "job", (namespace, job_id))
    return (segment for segment in segments if segment.protected_ns <= clock_ns)
