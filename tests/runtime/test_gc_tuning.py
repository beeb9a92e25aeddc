"""The garbage collector scans new objects, and only occasionally the whole heap."""

import asyncio
import gc
import itertools
import sys
import weakref
from collections.abc import Iterator
from unittest import mock

import pytest

from nomadpy.runtime import gc_tuning
from nomadpy.runtime.gc_tuning import (
    EVERYTHING_EVERY_S,
    collect_steadily,
    collect_what_is_new,
    without_cycles,
)


class ManualClock:
    """A manual clock."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s

    def now_ns(self) -> int:
        return int(self.now_s * 1e9)


class ReferenceCycle:
    def __init__(self) -> None:
        self.self_reference = self


@pytest.fixture
def clock(monkeypatch) -> Iterator[ManualClock]:
    """Tuning under which every collection counts as slow."""
    monkeypatch.setattr(gc_tuning, "SLOW_S", 0)
    clock = ManualClock()
    end = collect_what_is_new(clock)
    yield clock
    end()
    gc.collect()


@pytest.mark.slow
def test_cycle_that_survives_a_quick_collection_is_freed_by_the_next(clock, monkeypatch) -> None:
    monkeypatch.setattr(gc_tuning, "SLOW_S", 60)
    cycle = ReferenceCycle()
    gone = weakref.ref(cycle)
    gc.collect()
    del cycle
    gc.collect()
    assert gone() is None


@pytest.mark.slow
def test_survivors_are_frozen_and_new_cycles_are_collected(clock: ManualClock) -> None:
    kept = [ReferenceCycle() for _ in range(1000)]
    before = gc.get_freeze_count()
    gc.collect()
    assert gc.get_freeze_count() >= before + len(kept)
    gone = weakref.ref(ReferenceCycle())
    gc.collect()
    assert gone() is None


@pytest.mark.slow
def test_long_lived_cycle_is_freed_after_an_hour_of_heap_growth(clock: ManualClock) -> None:
    cycle = ReferenceCycle()
    gone = weakref.ref(cycle)
    gc.collect()
    del cycle
    gc.collect()
    assert gone() is not None
    clock.now_s += EVERYTHING_EVERY_S
    gc.collect()
    assert gone() is not None
    _more = [object() for _ in range(sys.getallocatedblocks() // 2)]
    clock.now_s += EVERYTHING_EVERY_S
    gc.collect()
    assert gone() is None


async def test_timer_collects_cycles_without_new_allocations(clock: ManualClock) -> None:
    gone = weakref.ref(ReferenceCycle())
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(collect_steadily(clock), 1)
    assert gone() is None


def test_large_change_is_not_scanned_but_older_cycles_are(clock: ManualClock) -> None:
    older = weakref.ref(ReferenceCycle())
    with without_cycles():
        ref = weakref.ref(ReferenceCycle())
    gc.collect()
    assert gc.isenabled()
    assert older() is None
    assert ref() is not None


def test_a_heap_that_grew_with_the_state_is_not_scanned() -> None:
    clock, rows = ManualClock(), []
    cycle = ReferenceCycle()
    gone = weakref.ref(cycle)
    end = collect_what_is_new(clock, rows.__len__)
    try:
        del cycle
        rows += [object() for _ in range(sys.getallocatedblocks() // 2)]
        clock.now_s += EVERYTHING_EVERY_S
        gc.collect()
        assert gone() is not None
    finally:
        end()


@pytest.mark.parametrize(
    ("blocks", "rows", "has_followers", "is_scanned"),
    [
        (890_000, 7_500, False, False),
        (910_000, 7_500, False, True),
        (1_790_000, 7_500, True, False),
        (1_810_000, 7_500, True, True),
    ],
)
def test_a_server_is_scanned_only_for_unexplained_growth_and_a_leader_at_twice_the_size(
    monkeypatch, blocks, rows, has_followers, is_scanned
) -> None:
    heap = {"blocks": 600_000, "rows": 0}
    monkeypatch.setattr(sys, "getallocatedblocks", lambda: heap["blocks"])
    monkeypatch.setattr(gc, "unfreeze", unfreeze := mock.Mock())
    clock = ManualClock()
    end = collect_what_is_new(clock, lambda: heap["rows"], has_followers=lambda: has_followers)
    try:
        heap.update(blocks=blocks, rows=rows)
        clock.now_s += EVERYTHING_EVERY_S
        gc.collect()
        assert unfreeze.called == is_scanned
    finally:
        monkeypatch.undo()
        end()


@pytest.mark.parametrize(("has_state", "frozen"), [(True, True), (False, False)])
def test_only_a_server_freezes_after_a_collection_of_20_ms(monkeypatch, has_state, frozen) -> None:
    monkeypatch.setattr(gc_tuning.time, "thread_time", itertools.count(step=0.02).__next__)
    end = collect_what_is_new(ManualClock(), has_state=has_state)
    try:
        cycle = ReferenceCycle()
        gone = weakref.ref(cycle)
        gc.collect()
        del cycle
        gc.collect()
        assert (gone() is not None) == frozen
    finally:
        end()


@pytest.mark.slow
def test_a_small_heap_is_scanned_within_minutes_each_time_it_grows_by_a_tenth(monkeypatch) -> None:
    clock, live = ManualClock(), weakref.WeakSet()
    monkeypatch.setattr(sys, "getallocatedblocks", lambda: 600_000 + 70_000 * len(live))
    monkeypatch.setattr(gc_tuning, "SLOW_S", 0)
    end = collect_what_is_new(clock)
    try:
        for _ in range(2):
            live.add(runner := ReferenceCycle())
            gc.collect()
            del runner
            gc.collect()
            assert live
            clock.now_s += 300
            gc.collect()
            assert not live
    finally:
        end()


@pytest.mark.parametrize(("cycles_per_second", "scans"), [(1, range(3, 8)), (500, [30])])
def test_scans_are_sampled_while_they_find_almost_nothing(
    clock, monkeypatch, cycles_per_second, scans
) -> None:
    monkeypatch.setattr(gc_tuning, "SAMPLE_S", 0)
    freed = []
    for _ in range(30):
        clock.now_s += 1
        for _ in range(cycles_per_second):
            ReferenceCycle()
        freed.append(gc.collect())
    assert sum(map(bool, freed)) in scans
