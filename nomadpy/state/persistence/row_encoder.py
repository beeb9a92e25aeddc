"""Encode rows for snapshots, in batches and with jobs replaced by references. row_decoder.py reverses this."""

import itertools
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.state.persistence.row_decoder import NO_JOB

PIECE_ROWS = 256


class JobPool:
    """Distinct Job objects, so that a job shared by many allocations is written once and stays shared."""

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


def pieces[T](items: Iterable[T], size: int | None = None) -> Iterator[list[T]]:
    """Yield lists of `size` items, or PIECE_ROWS; the last may be shorter."""
    rest = iter(items)
    while piece := list(itertools.islice(rest, size or PIECE_ROWS)):
        yield piece
