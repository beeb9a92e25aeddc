"""List a job's runs in order, from both the table of runs and the archive."""

import asyncio
import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.models.jobs.run import QUEUED, RUNNING, SUCCEEDED, HistoryKey, RunSegment, StoredRun
from nomadpy.runtime.errors import NotFoundError
from nomadpy.runtime.event_loop.task_pacing import IN_ONE_STEP
from nomadpy.state.archived_runs import history_key, runs_in
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import ordered, select
from nomadpy.state.schema import RUN_SEGMENTS, RUNS, JobKey, RunPhase


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """Which runs to list. state: "" for any. start: where to begin, inclusive."""

    job: JobKey
    limit: int
    state: str = ""
    start: HistoryKey | None = None
    newest_first: bool = True

    def precedes(self, one: HistoryKey, other: HistoryKey) -> bool:
        """Whether `one` is listed before `other`."""
        return one > other if self.newest_first else one < other

    def has_reached(self, key: HistoryKey) -> bool:
        """Whether `key` is at or after the start."""
        return self.start is None or not self.precedes(key, self.start)

    def includes(self, row: StoredRun) -> bool:
        """Whether a run of the job is listed, if the limit allows."""
        return self.state in ("", row.run.state) and self.has_reached(history_key(row))

    def ends(self, segment: RunSegment) -> tuple[HistoryKey, HistoryKey]:
        """Return the keys of a segment's runs that are listed first and last."""
        return (segment.last, segment.first) if self.newest_first else (segment.first, segment.last)


def require_history(snapshot: Snapshot, job: JobKey) -> None:
    """Raise NotFoundError unless the job exists or has left results."""
    has_runs = snapshot.rows(RUNS).count("job", job) or snapshot.rows(RUN_SEGMENTS).count(
        "job", job
    )
    if snapshot.job(*job) is None and not has_runs:
        namespace, job_id = job
        raise NotFoundError(
            f'job "{job_id[:200]}" not found in namespace "{namespace[:128]}"; '
            "a Compose service's job is named STACK-SERVICE"
        )


async def list_runs(snapshot: Snapshot, listing: Listing) -> list[StoredRun]:
    """Return the first runs of a listing. Segments overlap, because runs do not finish in the order of their creation."""
    page = await _unarchived(snapshot, listing)
    for segment in _segments(snapshot, listing):
        nearest, _ = listing.ends(segment)
        if len(page) == listing.limit and listing.precedes(history_key(page[-1]), nearest):
            break
        page += filter(listing.includes, runs_in(segment).values())
        page.sort(key=history_key, reverse=listing.newest_first)
        del page[listing.limit :]
        await asyncio.sleep(0)
    return page


async def _unarchived(snapshot: Snapshot, listing: Listing) -> list[StoredRun]:
    table = snapshot.rows(RUNS)
    if listing.state in (QUEUED, RUNNING):
        phase = RunPhase.QUEUED if listing.state == QUEUED else RunPhase.RUNNING
        unfinished = filter(listing.includes, select(table, "phase", (*listing.job, phase)))
        return sorted(unfinished, key=history_key, reverse=listing.newest_first)[: listing.limit]
    # Most runs succeed, so the other results have an order of their own.
    is_rare = listing.state not in ("", SUCCEEDED)
    prefix = (*listing.job, listing.state) if is_rare else listing.job
    history = ordered(table, RUNS, "unsuccessful" if is_rare else "history")
    history = history.between(prefix, (*prefix, float("inf")))
    start = (*prefix, *listing.start) if listing.start else None
    page: list[StoredRun] = []
    rows = history.rows(start, falling=listing.newest_first)
    while len(page) < listing.limit and (step := list(itertools.islice(rows, IN_ONE_STEP))):
        page += filter(listing.includes, step)
        await asyncio.sleep(0)
    return page[: listing.limit]


def _segments(snapshot: Snapshot, listing: Listing) -> Iterable[RunSegment]:
    """Return the segments that may have listed runs, in the order in which the listing reaches them."""
    segments = (
        segment
        for segment in select(snapshot.rows(RUN_SEGMENTS), "job", listing.job)
        if listing.state in ("", *segment.states) and listing.has_reached(listing.ends(segment)[1])
    )
    return sorted(segments, key=listing.ends, reverse=listing.newest_first)
