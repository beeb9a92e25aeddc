"""Which terminal allocations are garbage collected."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.garbage_collector import Ended, GarbageLimits, choose

SECOND = 1_000_000_000
NOW = 1_000_000 * SECOND


def finished_allocs(*ages_s: int) -> list[Ended]:
    return [Ended(alloc_id=str(n), finished_ns=NOW - age * SECOND) for n, age in enumerate(ages_s)]


def select_garbage(
    finished: list[Ended], limits: GarbageLimits, *, total: int, disk: float = 10.0
) -> list[str]:
    return choose(finished, limits, total=total, disk_percent=disk, now_ns=NOW)


def test_the_oldest_are_collected_above_the_limit() -> None:
    limits = GarbageLimits(max_allocs=3)
    assert select_garbage(finished_allocs(10, 30, 20), limits, total=5) == ["1", "2"]
    assert select_garbage(finished_allocs(10, 30, 20), limits, total=3) == []


def test_expired_allocations_are_collected() -> None:
    limits = GarbageLimits(max_age_s=15.0)
    assert select_garbage(finished_allocs(10, 30, 20), limits, total=3) == ["1", "2"]


def test_a_full_disk_collects_the_oldest_one_at_a_time() -> None:
    assert select_garbage(finished_allocs(10, 30, 20), GarbageLimits(), total=3, disk=95.0) == ["1"]
    assert select_garbage([], GarbageLimits(), total=3, disk=95.0) == []


def test_failed_allocations_are_collected_last() -> None:
    oldest, middle, newest = finished_allocs(30, 20, 10)
    allocs = [msgspec.structs.replace(oldest, failed=True), middle, newest]
    assert select_garbage(allocs, GarbageLimits(max_allocs=1), total=3) == ["1", "2"]
    assert select_garbage(allocs, GarbageLimits(), total=3, disk=95.0) == ["1"]


@given(
    ages=st.lists(st.integers(0, 1000), max_size=20),
    live=st.integers(0, 20),
    maximum=st.integers(0, 20),
)
def test_only_the_excess_is_collected_oldest_first(
    ages: list[int], live: int, maximum: int
) -> None:
    allocs = finished_allocs(*ages)
    collected = select_garbage(allocs, GarbageLimits(max_allocs=maximum), total=len(allocs) + live)
    assert len(collected) == min(max(len(allocs) + live - maximum, 0), len(allocs))
    times = {e.alloc_id: e.finished_ns for e in allocs}
    kept = [t for i, t in times.items() if i not in collected]
    assert all(times[i] <= min(kept, default=NOW) for i in collected)
