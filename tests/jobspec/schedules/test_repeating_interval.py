"""Launches of ISO 8601 repeating intervals."""

import itertools
from datetime import UTC, datetime

import pytest

from nomadpy.jobspec.schedules.cron import error_of, next_launch

NEW_YEAR_NS = 1_767_225_600 * 10**9


@pytest.mark.parametrize(
    ("spec", "zone", "launches"),
    [
        ("R2/2026-02-01T00:00:00Z/PT90M", "UTC", "02-01T00:00 02-01T01:30"),
        ("R0/2026-02-01T00:00:00Z/PT1H", "UTC", ""),
        ("R3/2025-12-31T23:00:00Z/PT1H", "UTC", "01-01T01:00"),
        ("r1/20260201t100000.45+0100/p1w", "UTC", "02-01T09:00"),
        ("R3/2026-01-31/P1M", "UTC", "01-31T00:00 02-28T00:00 03-31T00:00"),
        ("R2/2026-03-01T00:30+01:00/P1M", "UTC", "02-28T23:30 03-31T23:30"),
        ("R2/2026-03-28T12:00/P1D", "Europe/Berlin", "03-28T11:00 03-29T10:00"),
        ("R2/2026-03-28T12:00/PT24H", "Europe/Berlin", "03-28T11:00 03-29T11:00"),
        ("R3/2026-03-28T02:30/P1D", "Europe/Berlin", "03-28T01:30 03-29T01:30 03-30T00:30"),
        (
            "R3/2026-04-04T02:15+11:00/P1D",
            "Australia/Sydney",
            "04-03T15:15 04-04T15:15 04-05T16:15",
        ),
        ("R/2026-02-01/P9999Y", "UTC", "02-01T00:00"),
    ],
)
def test_all_launches_after_new_year(spec: str, zone: str, launches: str) -> None:
    times, after = [], NEW_YEAR_NS
    while after := next_launch(spec, after, zone) or 0:
        times.append(f"{datetime.fromtimestamp(after // 10**9, UTC):%m-%dT%H:%M}")
    assert times == launches.split()


def test_distant_start_is_skipped_without_iterating() -> None:
    assert next_launch("R/0100-01-01/PT1S", NEW_YEAR_NS) == NEW_YEAR_NS + 10**9


def test_unusual_repeat_is_rejected_or_launches_later() -> None:
    counts = ["R", "R0", "R-1", "R9999999999", "R²"]
    starts = ["", "0001-01-01T00:00+14:00", "2026-02-30", "2026-W10-1", "9999-12-31T23:59Z"]
    periods = ["", "P", "PT0S", "P1H", "P1Y1M1W1DT1S", "PT99999999H", "PT1S/"]
    for spec in map("/".join, itertools.product(counts, starts, periods)):
        if not error_of(spec):
            launch = next_launch(spec, NEW_YEAR_NS, "Asia/Tokyo")
            assert launch is None or launch > NEW_YEAR_NS
