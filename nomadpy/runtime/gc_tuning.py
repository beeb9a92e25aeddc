"""Tune Python's garbage collector so that it does not scan the whole state on every collection.

State rows are long-lived and freed by reference counting. A full collection blocks the event
loop for a third of a second at 30,000 allocations. Objects that survive a slow collection are
therefore frozen (`gc.freeze`), so the next collection scans only newer ones. Nothing is frozen
after a fast collection, because closed connections and finished tasks form cycles that would
leak.

A stream of writes creates many objects and almost no cycles. When collections find next to
nothing, a server freezes new objects unscanned for a few seconds, and then samples again.

Frozen objects can become garbage too, such as the runner of a finished allocation. Everything
is therefore scanned when the heap has grown more than the state explains. That takes seconds on
a large server, which does it at most once an hour. On a busy host, even a small server's scan can
outlast the election timeout, so a leader waits until its heap is twice as large.

Python triggers a collection when allocations outnumber deallocations. State updates free as
many objects as they create, so new objects would pile up uncollected. `collect_steadily` adds
time-based collections.
"""

import asyncio
import contextlib
import gc
import sys
import time
from collections.abc import Callable, Iterator, Mapping

from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.idleness import WINDOW_S, Idleness
from nomadpy.runtime.event_loop.ticks import next_tick

NEW_OBJECTS = 5_000
"""The allocation count that triggers a collection. With Python's default of 700, it runs constantly
during a large plan.
"""
YOUNGER_FIRST = (1, 0)
"""Younger-generation collections per older one. With Python's defaults of 10 and 10, the oldest scans a million objects
in one pass, taking a third of a second.
"""
EVERYTHING_EVERY_S = 3600.0
GROWTH = 1.25
"""The heap must grow by this factor before everything is scanned again."""
SMALL_HEAP_BLOCKS = 2_000_000
SMALL_HEAP_EVERY_S, SMALL_HEAP_GROWTH = 300.0, 1.1
"""The same two limits for a heap that takes a fraction of a second to scan."""
LEADER_FACTOR = 2.0
"""How much larger the heap of a leader with followers must be than that of another server."""
BLOCKS_OF_A_ROW = 40
"""The blocks of memory that each row explains, in addition to those of the code. A running allocation has about 25."""
YOUNG_EVERY_S = 0.1
FULL_AFTER_S = 0.005
"""When young collections have taken this long together, a full one follows."""
SLOW_S = 0.008
"""The CPU time of a full collection above which its survivors are frozen."""
SLOW_WITHOUT_STATE_S = 0.04
"""The same threshold for a client. Its survivors are allocation runners, which end up as cycles."""
SAMPLE_S = 0.02
"""The CPU time of the collections that are judged together."""
FEW_OBJECTS = 100
"""A sample that frees no more than this was not worth its time."""
UNSCANNED_FACTOR, MAX_UNSCANNED_S = 9, 10.0
"""How long scans then pause: as a multiple of the sample's duration, and at most."""
_OLDEST = 2


class _Tuner:
    """A callback of the collector that decides what each collection scans."""

    def __init__(
        self,
        clock: Clock,
        rows: Callable[[], int],
        has_followers: Callable[[], bool],
        *,
        has_state: bool,
    ) -> None:
        self._clock = clock
        self._rows = rows
        self._has_followers = has_followers
        self._has_state = has_state
        self._smallest = sys.getallocatedblocks()
        self._code_blocks = max(0, self._smallest - BLOCKS_OF_A_ROW * rows())
        self._checked_s = self._judged_s = self._sample_from_s = clock.monotonic()
        self._scans_everything = False
        self._started_cpu_s = self._sample_cpu_s = 0.0
        self._freed = 0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        now_s, is_full = self._clock.monotonic(), info["generation"] == _OLDEST
        if phase == "start":
            self._started_cpu_s = time.thread_time()
            self._scans_everything = is_full and self._has_grown(now_s)
            if self._scans_everything:
                gc.unfreeze()
            elif now_s < self._sample_from_s:
                gc.freeze()
            return
        cpu_s = time.thread_time() - self._started_cpu_s
        if is_full and cpu_s >= (SLOW_S if self._has_state else SLOW_WITHOUT_STATE_S):
            gc.freeze()
        if self._scans_everything:
            self._smallest = sys.getallocatedblocks()
        elif self._has_state and now_s >= self._sample_from_s:
            self._sample_cpu_s += cpu_s
            self._freed += info["collected"]
            if is_full and self._sample_cpu_s >= SAMPLE_S:
                self._end_sample(now_s)

    def _end_sample(self, now_s: float) -> None:
        duration_s = now_s - self._sample_from_s
        is_wasted = self._freed <= FEW_OBJECTS and duration_s < MAX_UNSCANNED_S
        pause_s = min(UNSCANNED_FACTOR * duration_s, MAX_UNSCANNED_S) if is_wasted else 0.0
        self._sample_from_s, self._sample_cpu_s, self._freed = now_s + pause_s, 0.0, 0

    def _has_grown(self, now_s: float) -> bool:
        if now_s - self._checked_s < SMALL_HEAP_EVERY_S:
            return False
        self._checked_s, blocks = now_s, sys.getallocatedblocks()
        self._smallest = min(self._smallest, blocks)
        is_small = blocks < SMALL_HEAP_BLOCKS
        if not is_small and now_s - self._judged_s < EVERYTHING_EVERY_S:
            return False
        self._judged_s = now_s
        growth = SMALL_HEAP_GROWTH if is_small else GROWTH
        explained = self._code_blocks + BLOCKS_OF_A_ROW * self._rows()
        limit = max(growth * self._smallest, explained)
        return blocks >= (LEADER_FACTOR * limit if self._has_followers() else limit)


def collect_what_is_new(
    clock: Clock,
    rows: Callable[[], int] = lambda: 0,
    *,
    has_state: bool = True,
    has_followers: Callable[[], bool] = lambda: False,
) -> Callable[[], None]:
    """Freeze all live objects and start tuning. Returns a function that stops it.

    rows: counts the state's rows. has_followers: whether a pause could cause an election. Any thread may call them.
    """
    before = gc.get_threshold()
    gc.set_threshold(NEW_OBJECTS, *YOUNGER_FIRST)
    on_collection = _Tuner(clock, rows, has_followers, has_state=has_state)

    def end() -> None:
        gc.callbacks.remove(on_collection)
        gc.set_threshold(*before)
        gc.unfreeze()

    gc.callbacks.append(on_collection)
    gc.freeze()
    return end


@contextlib.contextmanager
def without_collections() -> Iterator[None]:
    """Pause collections during startup imports, which create only long-lived objects, and freeze those objects."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextlib.contextmanager
def without_cycles() -> Iterator[None]:
    """Freeze the objects that the block creates without scanning them. Use it for large state
    changes, where a scan doubles the cost.

    Does nothing without `collect_what_is_new`.
    """
    if gc.get_threshold()[0] != NEW_OBJECTS or not gc.isenabled():
        yield
        return
    gc.collect()
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()


async def collect_steadily(clock: Clock) -> None:
    """Collect new objects in short pauses, until canceled. Does nothing without `collect_what_is_new`."""
    spent_s, idleness = 0.0, Idleness(clock)
    while gc.get_threshold()[0] == NEW_OBJECTS:
        if idleness.check():
            # An idle process creates few objects, so wait until it has done one interval's work.
            due_cpu_s = time.process_time() + YOUNG_EVERY_S
            while time.process_time() < due_cpu_s:
                await next_tick(WINDOW_S)
        else:
            await asyncio.sleep(YOUNG_EVERY_S)
        if spent_s >= FULL_AFTER_S:
            gc.collect()
            spent_s = 0.0
        else:
            started_s = time.thread_time()
            gc.collect(0)
            spent_s += time.thread_time() - started_s
