"""Detecting, clearing and reporting resource pressure on a node."""

import pytest

from nomadpy.agent.node.pressure import Pressure, PressureLimits, under_pressure, used_percent
from nomadpy.models.nodes.stats import HostDiskStats, HostMemoryStats, HostStats

LIMITS = PressureLimits(disk=90, memory=80, relief=10)


def test_pressure_starts_at_the_limit_and_clears_well_below_it() -> None:
    full: tuple[str, ...] = ()
    seen = []
    for disk in (89.9, 90.0, 85.0, 80.0, 79.9, 89.9):
        full = under_pressure(full, {"disk": disk, "memory": 10.0}, LIMITS)
        seen.append(full == ("disk",))
    assert seen == [False, True, True, True, False, False]


def test_unmeasured_resources_keep_their_state_and_disabled_limits_never_trigger() -> None:
    assert under_pressure(("disk",), {}, LIMITS) == ("disk",)
    assert under_pressure((), {}, LIMITS) == ()
    off = PressureLimits(disk=0, memory=0)
    assert under_pressure(("disk",), {"disk": 100.0, "memory": 100.0}, off) == ()


def test_usage_matches_df_and_excludes_page_cache() -> None:
    disk = HostDiskStats(size=1000, used=150, available=450)
    memory = HostMemoryStats(total=100, available=60, used=30, free=5)
    assert used_percent(HostStats(alloc_dir_stats=disk, memory=memory)) == {
        "disk": pytest.approx(25.0),
        "memory": pytest.approx(40.0),
    }
    assert used_percent(HostStats()) == {}


async def test_the_reason_changes_only_with_the_exhausted_resources() -> None:
    changes: list[str] = []
    available = iter((50, 15, 10, 25, 31, 50))

    async def measure() -> HostStats:
        return HostStats(memory=HostMemoryStats(total=100, available=next(available)))

    watch = Pressure(LIMITS, measure, lambda: changes.append(watch.text))
    for _ in range(6):
        await watch.look()
    assert changes == ["memory at least 80% full", ""]


async def test_a_measurement_that_fails_changes_nothing() -> None:
    async def fails() -> HostStats:
        raise OSError("disk gone")

    watch = Pressure(LIMITS, fails, lambda: pytest.fail("nothing changed"))
    await watch.look()
    assert watch.text == ""
