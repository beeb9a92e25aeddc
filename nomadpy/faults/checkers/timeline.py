"""Check that a known order of operations is consistent with real time.

Each operation takes effect at some instant between its invocation and its completion. Such instants exist exactly when no
operation began after a later-ordered one had completed, which one pass over the sorted operations can decide.
"""

import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.faults.history import Call


class Placed(msgspec.Struct, frozen=True):
    """An operation and its position. Operations at the same position can take effect in any order.

    Changes have even positions, and the reads between them have odd ones; see `change` and `state`.
    """

    position: int
    call: Call


def change(version: int, call: Call) -> Placed:
    """Position an operation that created a version."""
    return Placed(2 * version, call)


def state(version: int, call: Call) -> Placed:
    """Position an operation that observed a version."""
    return Placed(2 * version + 1, call)


def contradiction(placed: Iterable[Placed]) -> tuple[Placed, Placed] | None:
    """(earlier, later) in time, where `earlier` has the higher position and ended before `later` began."""
    latest: Placed | None = None
    ordered = sorted(placed, key=lambda p: p.position)
    for _, group in itertools.groupby(ordered, key=lambda p: p.position):
        members = list(group)
        first = min(members, key=lambda p: p.call.end_ns)
        if latest is not None and first.call.end_ns < latest.call.start_ns:
            return first, latest
        newest = max(members, key=lambda p: p.call.start_ns)
        if latest is None or newest.call.start_ns > latest.call.start_ns:
            latest = newest
    return None
