"""Check that a set never loses an element or resurrects a removed one.

An element must be present from its acknowledgment or first read until its removal begins. It must stay absent after an
acknowledged removal, or after a read has seen it gone. Elements that are never removed also order the reads: one of any two
reads must contain all of the other's.
"""

import bisect
import itertools
from collections.abc import Iterator, Sequence

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import Call, History


def check_set(history: History) -> Result:
    """`add` and `remove` of unique elements, `read` of the whole set; versions are checked where reads have them."""
    adds = {str(c.invoke.value): c for c in history.calls("add")}
    removes: dict[str, Call] = {}
    for call in history.calls("remove"):
        if call.done.type != "fail":
            removes.setdefault(str(call.invoke.value), call)
    reads = [c for c in history.calls("read") if c.done.type == "ok"]
    # For each element, the indexes of the reads that contain it, by start time.
    reads_by_element: dict[str, list[int]] = {element: [] for element in adds}
    fault = _collect(reads, adds, reads_by_element)
    starts = [read.start_ns for read in reads]
    never_seen = 0
    for element, read_indexes in reads_by_element.items():
        if fault is not None:
            break
        add = adds[element]
        if add.done.type != "fail":
            fault = _check_element(element, add, removes.get(element), read_indexes, reads, starts)
        never_seen += add.done.type == "info" and not read_indexes
    fault = (
        fault or _order(reads, adds, removes) or _versions(reads, adds, removes, reads_by_element)
    )
    if fault is not None:
        return refuted("set", "", fault)
    added = sum(call.done.type != "fail" for call in adds.values())
    facts = {
        "added": added,
        "removed": len(removes),
        "never_seen": never_seen,
        "reads": len(reads),
    }
    if not reads or not added:
        return Result(checker="set", valid=None, summary="nothing was added and read", facts=facts)
    return Result(
        checker="set",
        valid=True,
        summary=f"{added} added, {len(removes)} removed, none lost or resurrected; {len(reads)} reads",
        facts=facts,
    )


def _collect(
    reads: Sequence[Call], adds: dict[str, Call], reads_by_element: dict[str, list[int]]
) -> Fault | None:
    for position, read in enumerate(reads):
        for element in map(str, read.done.value):
            add = adds.get(element)
            if add is None or add.done.type == "fail":
                problem = "was never added" if add is None else "was rejected"
                return f"{element} {problem} but is present", [*([add] if add else []), read]
            if reads_by_element[element][-1:] == [position]:
                return f"{element} appears twice", [add, read]
            reads_by_element[element].append(position)
    return None


def _check_element(
    element: str,
    add: Call,
    remove: Call | None,
    read_indexes: Sequence[int],
    reads: Sequence[Call],
    starts: Sequence[int],
) -> Fault | None:
    """Check one element. read_indexes: the reads that contain it. starts: the start times of all reads."""
    first = min((reads[p] for p in read_indexes), key=lambda c: c.end_ns, default=None)
    if first is not None and first.end_ns < add.start_ns:
        return f"{element} was read before it was added", [first, add]
    last = reads[read_indexes[-1]] if read_indexes else None
    if remove is not None and last is not None and remove.end_ns < last.start_ns:
        return f"{element} came back after it was removed", [remove, last]
    since = min((c for c in (add, first) if c is not None), key=lambda c: c.end_ns)
    known_absent: Call | None = None
    for read in _missing(read_indexes, bisect.bisect_right(starts, since.end_ns), reads):
        if known_absent is not None and read.start_ns > known_absent.end_ns:
            break
        if remove is None or read.end_ns < remove.start_ns:
            return f"{element} was present and is lost", [since, read]
        if known_absent is None or read.end_ns < known_absent.end_ns:
            known_absent = read
    if known_absent is not None and last is not None and known_absent.end_ns < last.start_ns:
        return f"{element} came back after it was gone", [known_absent, last]
    return None


def _missing(read_indexes: Sequence[int], begin: int, reads: Sequence[Call]) -> Iterator[Call]:
    """Yield the reads from `begin` onward that are not in `read_indexes`."""
    borders = [begin - 1, *read_indexes[bisect.bisect_left(read_indexes, begin) :], len(reads)]
    for border, following in itertools.pairwise(borders):
        for position in range(border + 1, following):
            yield reads[position]


def _order(reads: Sequence[Call], adds: dict[str, Call], removes: dict[str, Call]) -> Fault | None:
    """Check that elements that are never removed accumulate in an order consistent with real time."""
    retained = {e for e, add in adds.items() if add.done.type != "fail" and e not in removes}
    parts = [(retained.intersection(map(str, read.done.value)), read) for read in reads]
    parts.sort(key=lambda part: len(part[0]))
    placed: list[timeline.Placed] = []
    known: set[str] = set()
    before: Call | None = None
    for elements, read in parts:
        if before is not None and not known <= elements:
            return "two reads disagree about what was added first", [before, read]
        size = len(elements)
        placed.append(timeline.state(size, read))
        placed += [timeline.change(size, adds[element]) for element in elements - known]
        known, before = elements, read
    contradiction = timeline.contradiction(placed)
    if contradiction is None:
        return None
    return "two requests contradict the order in which elements were added", [
        item.call for item in contradiction
    ]


def _versions(
    reads: Sequence[Call],
    adds: dict[str, Call],
    removes: dict[str, Call],
    reads_by_element: dict[str, list[int]],
) -> Fault | None:
    """Check that a read at an index contains exactly the elements added up to that index."""
    if not reads or any(read.done.version is None for read in reads):
        return None
    indexes = sorted(read.done.version or 0 for read in reads)
    for element, add in adds.items():
        remove = removes.get(element)
        if add.done.type != "ok" or not add.done.version:
            continue
        if remove is not None and (remove.done.type != "ok" or not remove.done.version):
            continue
        added = add.done.version
        removed = indexes[-1] + 1 if remove is None else remove.done.version or 0
        element_reads = [reads[position] for position in reads_by_element[element]]
        for read in element_reads:
            if not added <= (read.done.version or 0) < removed:
                writes = [add] if remove is None else [add, remove]
                return f"{element} is in a read whose index excludes it", [*writes, read]
        due = bisect.bisect_left(indexes, removed) - bisect.bisect_left(indexes, added)
        if len(element_reads) < due:
            read_indexes = set(reads_by_element[element])
            missing = next(
                read
                for position, read in enumerate(reads)
                if position not in read_indexes and added <= (read.done.version or 0) < removed
            )
            return f"{element} is missing from a read whose index covers it", [add, missing]
    return None
