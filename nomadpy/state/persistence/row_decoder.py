"""Decode a snapshot's rows while allocating as few objects as possible.

A running server already has most of the rows in a snapshot, so rows with identical encodings are reused. Otherwise, it would
hold two full states, and Python's allocator would never release the first one's memory. New rows share their equal parts
(sharing.py).
"""

import functools
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.persistence.deduplication import Sharing
from nomadpy.state.schema import ALLOCS, EVALS, JOB_VERSIONS, JOBS

NO_JOB = -1
"""The job position of an allocation without a job."""

Present = Callable[[], Snapshot]
"""Returns the state that the snapshot will replace."""

_encode = msgspec.msgpack.Encoder().encode


class RowDecoder:
    """Decodes one snapshot. Its methods raise the errors in persist.UNREADABLE."""

    def __init__(self, present: Present | None) -> None:
        self._present = present
        self._jobs: list[Job] = []
        self._sharing = Sharing()

    def take_jobs(self, encoded: msgspec.Raw) -> None:
        """Decode more of the jobs that rows refer to by position."""
        self._jobs.extend(map(self._job, _decoder(list[msgspec.Raw])(encoded)))

    def rows(
        self, spec: TableSpec[Any, Any], encoded: msgspec.Raw, jobs: list[int] | None = None
    ) -> Iterator[tuple[Any, Any]]:
        """Yield the keys and rows in one batch. jobs: maps the job positions in a pack of allocations to those in the stream."""
        key_type: Any = spec.key_type
        if spec in (JOBS, JOB_VERSIONS):
            for key, position in _decoder(list[tuple[key_type, int]])(encoded):
                yield key, self._job_at(position)
        elif spec is ALLOCS:
            for key, raw, position in _decoder(list[tuple[str, msgspec.Raw, int]])(encoded):
                in_stream = position if jobs is None or position == NO_JOB else jobs[position]
                alloc = self._allocation(key, raw, in_stream)
                yield alloc.id if alloc.id == key else key, alloc
        else:
            for key, raw in _decoder(list[tuple[key_type, msgspec.Raw]])(encoded):
                yield key, self._row(spec, key, raw)

    def count(self, spec: TableSpec[Any, Any], encoded: msgspec.Raw) -> int:
        """Check that one batch can be decoded, and return its row count without keeping the rows."""
        if spec is not ALLOCS:
            return sum(1 for _ in self.rows(spec, encoded))
        rows = _decoder(list[tuple[str, Allocation, int]])(encoded)
        for _, _, position in rows:
            if position != NO_JOB:
                self._job_at(position)
        return len(rows)

    def _job(self, raw: msgspec.Raw) -> Job:
        job: Job = _decoder(Job)(raw)
        candidates = (
            self._known(JOBS, (job.namespace, job.id)),
            self._known(JOB_VERSIONS, (job.namespace, job.id, job.version)),
        )
        return next((known for known in candidates if _equal(known, raw)), job)

    def _allocation(self, key: str, raw: msgspec.Raw, position: int) -> Allocation:
        job = None if position == NO_JOB else self._job_at(position)
        known: Allocation | None = self._known(ALLOCS, key)
        if known is None or not _equal(msgspec.structs.replace(known, job=None), raw):
            return self._sharing.allocation(_decoder(Allocation)(raw), job)
        return known if known.job is job else msgspec.structs.replace(known, job=job)

    def _row(self, spec: TableSpec[Any, Any], key: Any, raw: msgspec.Raw) -> Any:
        known = self._known(spec, key)
        if _equal(known, raw):
            return known
        row = _decoder(spec.row_type)(raw)
        return self._sharing.evaluation(row) if spec is EVALS else row

    def _known(self, spec: TableSpec[Any, Any], key: Any) -> Any:
        return None if self._present is None else self._present().rows(spec).get(key)

    def _job_at(self, position: int) -> Job:
        if position < 0:
            raise IndexError(f"job {position}")
        return self._jobs[position]


def _equal(known: object, raw: msgspec.Raw) -> bool:
    # Compare bytes, because `==` treats 1 as True and ignores map order.
    return known is not None and _encode(known) == bytes(raw)


@functools.cache
def _decoder(kind: Any) -> Callable[[msgspec.Raw], Any]:
    return msgspec.msgpack.Decoder(kind).decode
