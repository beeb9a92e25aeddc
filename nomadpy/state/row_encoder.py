"""The form in which snapshots store rows: in pieces, with positions instead of jobs. row_decoder.py reads it."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from typing import Any, TypeVar

import msgspec

from nomadpy.models.allocation import Allocation
from nomadpy.models.job import Job
from nomadpy.state.row_decoder import NO_JOB

PIECE_ROWS = 256

T = TypeVar("T")


class JobPool:
    """Distinct Job objects: one that many allocations share is written once, and shared again."""

    def __init__(self) -> None:
        self.jobs: list[Job] = []
        self._positions: dict[int, int] = {}

    def position(self, job: Job | None) -> int:
        """Return the job's position in `jobs`; a new one is appended."""
        if job is None:
            return NO_JOB
        position = self._positions.setdefault(id(job), len(self.jobs))
        if position == len(self.jobs):
            self.jobs.append(job)
        return position


def stored(key: Any, row: Any, pool: JobPool) -> tuple[Any, ...]:
    """Return what is encoded for one row."""
    if isinstance(row, Allocation):
        return key, msgspec.structs.replace(row, job=None), pool.position(row.job)
    return key, pool.position(row) if isinstance(row, Job) else row


def pieces(items: Iterable[T]) -> Iterator[list[T]]:
    """Yield lists of PIECE_ROWS items; the last may be shorter."""
    rest = iter(items)
    while piece := list(itertools.islice(rest, PIECE_ROWS)):
        yield piece
