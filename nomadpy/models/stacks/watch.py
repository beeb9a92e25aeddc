"""How long a stack's releases are watched."""

from collections.abc import Iterable

from nomadpy.models.jobs.job import Job

WATCH_KEY = "nomadpy_watch_seconds"
"""The group meta key with which a service asks for a longer watch."""
QUIET_S = 30
"""How long a deployed release is watched if nothing is suspicious."""
MAX_WATCH_S = 1800
DOUBT_S = 150
"""How much longer a watch can last while in doubt."""


def watch_s_of(jobs: Iterable[Job]) -> int:
    """Return the longest watch that any of a stack's jobs asks for."""
    groups = (group for job in jobs for group in job.task_groups or ())
    texts = ((group.meta or {}).get(WATCH_KEY, "") for group in groups)
    return max([QUIET_S, *filter(None, map(parse_watch, texts))])


def parse_watch(text: str) -> int | None:
    """Return the seconds in a value of WATCH_KEY, or None if it is invalid."""
    is_number = text.isdecimal() and len(text) <= len(str(MAX_WATCH_S))
    return int(text) if is_number and QUIET_S <= int(text) <= MAX_WATCH_S else None
