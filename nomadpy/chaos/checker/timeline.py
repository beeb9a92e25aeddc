"""Check that operations whose order is known took effect in an order that their times allow.

Input:   operations with a position in the order of effects, and the time that each had.
Output:  two operations that contradict the order, or None.
An operation takes effect at one moment between its beginning and its end. Moments that follow the order exist exactly
when no operation began after one of a higher position had ended. One pass over the sorted operations decides that.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.chaos.history import Call


class Placed(msgspec.Struct, frozen=True):
    """An operation with its position. Operations of one position may take effect in any order.

    An object's changes have even positions and the reads between them odd ones, see `change` and `state`.
    """

    position: int
    call: Call


def change(version: int, call: Call) -> Placed:
    """An operation that made a version."""
    return Placed(2 * version, call)


def state(version: int, call: Call) -> Placed:
    """An operation that saw a version."""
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
