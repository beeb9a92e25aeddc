"""How a plan describes volumes that would be from different times."""

from nomadpy.models.nodes.copy_times import time_gap
from nomadpy.runtime.units import SECOND


def test_every_gap_is_named_and_not_only_the_widest():
    times = {"cache": 50 * SECOND, "rows": 20 * SECOND, "wal": 20 * SECOND, "uploads": 10 * SECOND}
    assert time_gap(times).startswith(
        'the data in "uploads" will be about 10 seconds older than "rows" and "wal", '
        'which will be about 30 seconds older than "cache", '
    )


def test_volumes_from_one_moment_or_without_a_copy_have_no_gap():
    assert time_gap({"rows": 20 * SECOND, "wal": 20 * SECOND + 1, "new": 0}) == ""
