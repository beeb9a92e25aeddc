"""Check that a counter equals all acknowledged additions plus some subset of the indeterminate ones.

An indeterminate addition happens at most once, at any later time. If operations have versions, their order is known, and the
part of each sum that acknowledged additions do not explain must consist of indeterminate ones.
"""

import bisect
import itertools
from itertools import accumulate

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import Call, History


def check_counter(history: History) -> Result:
    """`add` of positive numbers, `read` of the sum."""
    adds = [c for c in history.calls("add") if c.done.type != "fail"]
    acknowledged = [c for c in adds if c.done.type == "ok"]
    reads = [c for c in history.calls("read") if c.done.type == "ok"]
    fault = _out_of_bounds(adds, reads) or _check_monotonic(reads) or _too_low(acknowledged, reads)
    if fault is None and all(c.done.version is not None for c in (*acknowledged, *reads)):
        fault = _check_real_time(acknowledged, reads) or _sums(adds, reads)
    if fault is not None:
        return refuted("counter", "", fault)
    added = sum(int(c.invoke.value) for c in acknowledged)
    facts = {
        "added": added,
        "perhaps": sum(int(c.invoke.value) for c in adds) - added,
        "final": reads[-1].done.value if reads else None,
    }
    if not reads or not acknowledged:
        return Result(
            checker="counter", valid=None, summary="nothing was added and read", facts=facts
        )
    return Result(
        checker="counter",
        valid=True,
        summary=(
            f"final value {facts['final']}: {facts['added']} acknowledged, {facts['perhaps']} indeterminate; "
            f"{len(reads)} reads in bounds"
        ),
        facts=facts,
    )


def _out_of_bounds(adds: list[Call], reads: list[Call]) -> Fault | None:
    """Check that each read includes all additions that completed before it began, and none that began after it completed."""
    acknowledged = sorted((c for c in adds if c.done.type == "ok"), key=lambda c: c.end_ns)
    end_times = [c.end_ns for c in acknowledged]
    low_sums = [0, *accumulate(int(c.invoke.value) for c in acknowledged)]
    starts = [c.start_ns for c in adds]
    high_sums = [0, *accumulate(int(c.invoke.value) for c in adds)]
    for read in reads:
        position = bisect.bisect_left(end_times, read.start_ns)
        low, high = low_sums[position], high_sums[bisect.bisect_right(starts, read.end_ns)]
        if not low <= int(read.done.value) <= high:
            # The last addition that the read had to include.
            last = acknowledged[position - 1 : position] if position else []
            reason = f"{read.done.value} was read, but only {low} to {high} are possible"
            return reason, [*last, read]
    return None


def _check_monotonic(reads: list[Call]) -> Fault | None:
    contradiction = timeline.contradiction(
        timeline.state(int(read.done.value), read) for read in reads
    )
    if contradiction is None:
        return None
    earlier, later = (item.call for item in contradiction)
    return f"{later.done.value} was read after {earlier.done.value}", [earlier, later]


def _too_low(acknowledged: list[Call], reads: list[Call]) -> Fault | None:
    """Check that a read includes an earlier read's value plus all additions made entirely between the two."""
    finished = sorted(reads, key=lambda c: c.end_ns)
    end_times = [c.end_ns for c in finished]
    lower_bound = _LowerBound(len(finished))
    # Starts sort before ends at the same time, so touching operations are concurrent.
    events = [(c.start_ns, 0, -1, c) for c in reads]
    events += [(c.end_ns, 1, position, c) for position, c in enumerate(finished)]
    events += [(c.end_ns, 1, -1, c) for c in acknowledged]
    for _, is_end, position, call in sorted(events, key=lambda e: e[:2]):
        if not is_end:
            if int(call.done.value) < lower_bound.most:
                return _explained(finished, acknowledged, call)
        elif position >= 0:
            lower_bound.hold(position, int(call.done.value))
        else:
            lower_bound.add(
                bisect.bisect_left(end_times, call.start_ns) - 1, int(call.invoke.value)
            )
    return None


def _explained(finished: list[Call], acknowledged: list[Call], read: Call) -> Fault:
    def since(earlier: Call) -> list[Call]:
        return [c for c in acknowledged if c.start_ns > earlier.end_ns and c.end_ns < read.start_ns]

    before = [c for c in finished if c.end_ns < read.start_ns]
    sums = [int(c.done.value) + sum(int(a.invoke.value) for a in since(c)) for c in before]
    position = sums.index(max(sums))
    reason = f"{read.done.value} was read, but an earlier read and later additions total {sums[position]}"
    return reason, [before[position], *since(before[position]), read]


class _LowerBound:
    """The lower bound for a read: the maximum, over earlier reads, of their value plus all later acknowledged additions.

    This is a segment tree over the reads, ordered by completion time. Each node holds the sum of its additions and its highest
    value.
    """

    def __init__(self, count: int) -> None:
        self._size = 1 << max(1, count).bit_length()
        self._sums = [0] * (2 * self._size)
        self._values = [0] * (2 * self._size)

    @property
    def most(self) -> int:
        """Return the maximum over all reads."""
        return self._values[1]

    def hold(self, place: int, value: int) -> None:
        """Record that the read at `place` returned this value."""
        leaf = self._size + place
        self._values[leaf] = value + self._sums[leaf]
        self._renew(leaf)

    def add(self, place: int, value: int) -> None:
        """Record a completed addition that began after all reads up to `place`, which is -1 if there are none."""
        if place >= 0:
            leaf = self._size + place
            self._sums[leaf] += value
            self._values[leaf] += value
            self._renew(leaf)

    def _renew(self, node: int) -> None:
        while node > 1:
            node //= 2
            left, right = 2 * node, 2 * node + 1
            self._sums[node] = self._sums[left] + self._sums[right]
            self._values[node] = max(self._values[left] + self._sums[right], self._values[right])


def _version(call: Call) -> int:
    return call.done.version or 0


def _check_real_time(acknowledged: list[Call], reads: list[Call]) -> Fault | None:
    contradiction = timeline.contradiction(
        [
            *(timeline.change(_version(c), c) for c in acknowledged),
            *(timeline.state(_version(c), c) for c in reads),
        ]
    )
    if contradiction is None:
        return None
    earlier, later = (item.call for item in contradiction)
    reason = f"version {_version(later)} was returned to a request that began after version {_version(earlier)} was known"
    return reason, [earlier, later]


def _sums(adds: list[Call], reads: list[Call]) -> Fault | None:
    """Compare, in the order of versions, each sum with the acknowledged additions up to its version."""
    acknowledged = sorted((c for c in adds if c.done.type == "ok"), key=_version)
    for previous, other in itertools.pairwise(acknowledged):
        if _version(previous) == _version(other):
            return f"two additions produced version {_version(previous)}", [previous, other]
    versions = [_version(c) for c in acknowledged]
    sums = [0, *accumulate(int(c.invoke.value) for c in acknowledged)]
    unknown = [c for c in adds if c.done.type == "info"]
    # Bit n is set if a subset of the indeterminate additions started so far sums to n.
    possible, started_count, before = 1, 0, 0
    last: Call | None = None
    ordered = sorted(reads, key=_version)
    for read, over_ns in zip(ordered, _known_by(ordered), strict=True):
        if last is not None and _version(last) == _version(read):
            if last.done.value != read.done.value:
                return f"version {_version(read)} had two values", [last, read]
            continue
        while started_count < len(unknown) and unknown[started_count].start_ns <= over_ns:
            possible |= possible << int(unknown[started_count].invoke.value)
            started_count += 1
        rest = int(read.done.value) - sums[bisect.bisect_right(versions, _version(read))]
        if rest < before or not possible >> rest & 1 or not possible >> (rest - before) & 1:
            reason = f"{read.done.value} was read at version {_version(read)}, but no combination of additions has this sum"
            return reason, [*([last] if last is not None else []), read]
        last, before = read, rest
    return None


def _known_by(ordered: list[Call]) -> list[int]:
    """For each read, return the earliest completion time of a read of the same or a later version."""
    end_times = accumulate((c.end_ns for c in reversed(ordered)), min)
    return list(end_times)[::-1]
