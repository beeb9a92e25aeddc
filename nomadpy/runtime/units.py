"""Units of time. As in Nomad's API, timestamps and durations are integers in nanoseconds."""

SECOND = 1_000_000_000
CLOCK_TOLERANCE = 60 * SECOND
"""A smaller difference between two readings is ordinary skew, and not a jump of the clock."""


def duration_in_words(duration_ns: int) -> str:
    """Format a duration for a sentence, such as "40 seconds" or "3 hours"."""
    seconds = max(0, duration_ns // SECOND)
    for unit_s, unit in ((86400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 2 * unit_s:
            return f"{round(seconds / unit_s)} {unit}"
    return "1 second" if seconds == 1 else f"{seconds} seconds"


def interval_in_words(interval_ns: int) -> str:
    """Format a setting without rounding it, such as "every hour" or "every 7 days"."""
    for unit_s, unit in ((86400, "day"), (3600, "hour"), (60, "minute"), (1, "second")):
        count, rest = divmod(interval_ns, unit_s * SECOND)
        if not rest:
            return f"every {unit}" if count == 1 else f"every {count} {unit}s"
    return f"every {interval_ns / SECOND} seconds"
