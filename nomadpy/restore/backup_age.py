"""Notice a recovery file that leads to backups which the cluster no longer adds to."""

from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND, duration_in_words

_STALE_NS = 25 * 3600 * SECOND
"""Longer than a daily schedule. The default is hourly."""


def stale_backup_warning(newest_ns: int) -> str:
    """Return a warning if the newest state snapshot is old, or ""."""
    if (age_ns := SystemClock.now_ns() - newest_ns) <= _STALE_NS:
        return ""
    return (
        f"The newest snapshot at this destination was saved {duration_in_words(age_ns)} ago. If the cluster should have "
        "saved one since, its backups have failed, or they moved and this recovery file is outdated."
    )
