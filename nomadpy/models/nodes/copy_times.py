"""Compare the times that an application's volumes would be recovered to."""

import itertools
from collections.abc import Mapping

from nomadpy.runtime.printable import in_sentence
from nomadpy.runtime.units import SECOND, duration_in_words


def time_gap(times_ns: Mapping[str, int]) -> str:
    """Return a clause that lists these volumes from the oldest to the newest, or "" if they are from the same second.

    times_ns: by name, the time of each volume's data. Those with 0 have no copy, and are left out.
    """
    moments: list[tuple[int, list[str]]] = []
    for time_ns, name in sorted((time_ns, name) for name, time_ns in times_ns.items() if time_ns):
        if not moments or time_ns - moments[-1][0] >= SECOND:
            moments.append((time_ns, []))
        moments[-1][1].append(f'"{name}"')
    gaps = [
        f"will be about {duration_in_words(newer_ns - older_ns)} older than {in_sentence(names)}"
        for (older_ns, _), (newer_ns, names) in itertools.pairwise(moments)
    ]
    if not gaps:
        return ""
    return (
        f"the data in {in_sentence(moments[0][1])} {', which '.join(gaps)}, "
        "so newer records can refer to files or rows that are missing"
    )
