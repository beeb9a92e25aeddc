"""Choose the hourly, daily and weekly backups to keep. Pure."""

from collections.abc import Iterable

from nomadpy.models.cluster.backups import Retention
from nomadpy.runtime.units import SECOND

HOUR = 3600 * SECOND
DAY = 24 * HOUR
LATEST = 3
"""Always kept, so that a backup from just before a mistake outlasts the next one."""
_FIRST_MONDAY = 4 * DAY


def kept(times_ns: Iterable[int], retention: Retention) -> set[int]:
    """Return the times to keep. Periods are in UTC, and only those with a backup count, so an outage expires nothing."""
    ordered = sorted(times_ns)
    keep = set(ordered[-LATEST:])
    for length, count in (
        (HOUR, retention.hourly),
        (DAY, retention.daily),
        (7 * DAY, retention.weekly),
    ):
        last_of_period = {(time_ns - _FIRST_MONDAY) // length: time_ns for time_ns in ordered}
        keep.update(sorted(last_of_period.values(), reverse=True)[:count])
    return keep
