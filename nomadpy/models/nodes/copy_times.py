"""Compare the times that an application's volumes would be recovered to."""

from __future__ import annotations

from collections.abc import Mapping

from nomadpy.runtime.units import SECOND, duration_in_words


def time_gap(times_ns: Mapping[str, int]) -> str:
    """Return a clause on the oldest and the newest of these volumes, or "" if they are within a second of each other.

    times_ns: by name, the time of each volume's data. Those with 0 have no copy, and are left out.
    """
    known = sorted((time_ns, name) for name, time_ns in times_ns.items() if time_ns)
    if not known or (gap_ns := known[-1][0] - known[0][0]) < SECOND:
        return ""
    older, newer = known[0][1], known[-1][1]
    return (
        f'the data of volume "{older}" will be about {duration_in_words(gap_ns)} older than that of "{newer}", '
        f'so "{newer}" can refer to files or rows that "{older}" lacks'
    )
