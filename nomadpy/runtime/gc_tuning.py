"""Tune Python's garbage collector so that it does not scan the whole state on every collection.

State rows are long-lived and freed by reference counting. A full collection blocks the event
loop for a third of a second at 30,000 allocations. Objects that survive a slow collection are
therefore frozen (`gc.freeze`), so the next collection scans only newer ones. Nothing is frozen
after a fast collection, because closed connections and finished tasks form cycles that would
leak.

A full scan for cycles among old objects takes seconds on a large server. It runs at most once
an hour, and only if the heap has grown more than the state explains.

Python triggers a collection when allocations outnumber deallocations. State updates free as
many objects as they create, so new objects would pile up uncollected. `collect_steadily` adds
time-based collections.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import sys
import time
from collections.abc import Callable, Iterator, Mapping

from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.idleness import WINDOW_S, Idleness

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
BLOCKS_OF_A_ROW = 40
"""A heap with fewer blocks of memory for each row is mostly state. A running allocation has about 25."""
YOUNG_EVERY_S = 0.1
FULL_AFTER_S = 0.005
"""When young collections have taken this long together, a full one follows."""
SLOW_S = 0.008
"""The CPU time of a full collection above which its survivors are frozen."""
SLOW_WITHOUT_STATE_S = 0.04
"""The same threshold for a client. Its survivors are allocation runners, which end up as cycles."""
_OLDEST = 2


def collect_what_is_new(
    clock: Clock, rows: Callable[[], int] = lambda: 0, *, has_state: bool = True
) -> Callable[[], None]:
    """Freeze all live objects and start tuning. Returns a function that stops it. `rows` counts
    state rows from any thread.
    """
    before = gc.get_threshold()
    gc.set_threshold(NEW_OBJECTS, *YOUNGER_FIRST)
    last_full_s, smallest = clock.monotonic(), sys.getallocatedblocks()
    started_s = 0.0

    def on_collection(phase: str, info: Mapping[str, int]) -> None:
        nonlocal last_full_s, smallest, started_s
        if info["generation"] != _OLDEST:
            return
        if phase == "stop":
            if time.thread_time() - started_s >= (SLOW_S if has_state else SLOW_WITHOUT_STATE_S):
                gc.freeze()
            return
        started_s = time.thread_time()
        if clock.monotonic() - last_full_s >= EVERYTHING_EVERY_S:
            last_full_s, blocks = clock.monotonic(), sys.getallocatedblocks()
            if blocks >= max(GROWTH * smallest, BLOCKS_OF_A_ROW * rows()):
                gc.unfreeze()
                smallest = blocks
            smallest = min(smallest, blocks)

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
        await asyncio.sleep(WINDOW_S if idleness.check() else YOUNG_EVERY_S)
        if spent_s >= FULL_AFTER_S:
            gc.collect()
            spent_s = 0.0
        else:
            started_s = clock.monotonic()
            gc.collect(0)
            spent_s += clock.monotonic() - started_s
