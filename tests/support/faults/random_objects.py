"""Random histories of registers, counters, lists and sets."""

import dataclasses
import random
from collections.abc import Sequence

from nomadpy.faults.checkers.append import check_append
from nomadpy.faults.checkers.counter import check_counter
from nomadpy.faults.checkers.monotonic import check_monotonic
from nomadpy.faults.checkers.register import check_register
from nomadpy.faults.checkers.set_full import check_set
from tests.support.faults.random_histories import (
    Entry,
    Subject,
    Timeline,
    denied,
    make_indeterminate,
    misordered_read,
    pick,
    reads_by_rank,
)

# -- registers ----------------------------------------------------------------------------------------------------


def register(source: random.Random) -> list[Entry]:
    """Generate reads, and successful and conflicting CAS writes."""
    moments = Timeline(source)
    version, value, rank = 0, None, 0
    versions = [0]
    entries: list[Entry] = []
    for number in range(source.randint(8, 40)):
        start, end = moments.next()
        roll = source.random()
        if roll < 0.45:
            entries.append(Entry("read", start, end, rank, got=value, version=version))
            continue
        demanded = version if roll < 0.85 else source.choice(versions)
        entry = Entry("cas", start, end, rank, value=f"v{number}", cas=demanded)
        if demanded != version:
            entry = dataclasses.replace(entry, outcome="fail", got=value, version=version)
        elif source.random() < 0.1:
            # It never took effect, but the client cannot know that.
            entry = make_indeterminate(source, entry)
        else:
            version += source.randint(2, 9)
            versions.append(version)
            rank += 1
            value = entry.value
            entry.rank, entry.version, entry.got = rank, version, value
            if source.random() < 0.15:
                entry = make_indeterminate(source, entry)
        entries.append(entry)
    return entries


def _phantom_value(source: random.Random, entries: list[Entry]) -> str:
    entry = pick(source, entries, lambda e: e.f == "read" and e.outcome == "ok" and bool(e.version))
    if entry is None:
        return ""
    entry.got = [*entry.got, "ghost"] if isinstance(entry.got, list) else "ghost"
    return f"the read at {entry.start} shows what nobody wrote"


def _lost_update(source: random.Random, entries: list[Entry]) -> str:
    known = {e.version for e in entries if e.f == "cas" and e.outcome == "ok"}
    entry = pick(
        source,
        entries,
        lambda e: e.f == "cas" and e.outcome == "fail" and (e.cas or 0) < (e.version or 0) and e.version in known,
    )  # fmt: skip
    if entry is None or entry.version is None:
        return ""
    entry.outcome, entry.version, entry.got = "ok", entry.version + 1, entry.value
    return f"{entry.value} was accepted though it demanded version {entry.cas}"


def _same_version(source: random.Random, entries: list[Entry]) -> str:
    writes = [e for e in entries if e.f in ("cas", "append", "add") and e.outcome == "ok" and e.version]  # fmt: skip
    if len(writes) < 2:
        return ""
    first, other = source.sample(writes, 2)
    other.version = first.version
    return f"{first.value} and {other.value} have version {first.version}"


# -- reads at one node ----------------------------------------------------------------------------------------------


def stale_reads(source: random.Random) -> list[Entry]:
    """Nodes lag by different amounts, and may regress when they restart."""
    moments = Timeline(source)
    applied = {"n1": 0, "n2": 0, "n3": 0}
    entries: list[Entry] = []
    for _ in range(source.randint(8, 40)):
        start, end = moments.next()
        node = source.choice(list(applied))
        if source.random() < 0.08:
            # The node does not respond while it is down.
            moments.now += 100
            entries.append(Entry("restarted", moments.now, moments.now, node=node))
            moments.now += 100
            applied[node] = source.randint(0, applied[node])
            continue
        applied[node] += source.randint(0, 3)
        rank = applied[node]
        entries.append(Entry("read", start, end, rank, version=10 * rank, got=rank, node=node))
    return entries


def _node_regresses(source: random.Random, entries: list[Entry]) -> str:
    restarts = [(e.node, e.start) for e in entries if e.f == "restarted"]
    choices = [
        (entry, other)
        for entry in entries
        for other in entries
        if entry.f == other.f == "read"
        and entry.node == other.node
        and entry.end < other.start
        and entry.rank > 0
        and not any(node == entry.node and entry.end <= at <= other.start for node, at in restarts)
    ]
    if not choices:
        return ""
    first, other = source.choice(choices)
    other.version = 10 * source.randint(0, first.rank - 1)
    return f"{first.node} shows version {other.version} at {other.start} after {first.version}"


# -- counters -------------------------------------------------------------------------------------------------------


def counter(source: random.Random) -> list[Entry]:
    """Additions and reads; some histories have no versions, some no unknown outcomes."""
    moments = Timeline(source)
    versions, indeterminate = source.random() < 0.7, source.random() < 0.6
    version = rank = total = 0
    entries: list[Entry] = []
    for _ in range(source.randint(8, 40)):
        start, end = moments.next()
        if source.random() < 0.45:
            entries.append(Entry("read", start, end, rank, got=total, version=version))
            continue
        entry = Entry("add", start, end, rank, value=source.choice((1, 2, 3)))
        if source.random() < 0.1:
            entry = dataclasses.replace(entry, outcome="fail", shows=False)
        elif indeterminate and source.random() < 0.1:
            entry = make_indeterminate(source, entry)
        else:
            version += source.randint(1, 5)
            rank, total = rank + 1, total + entry.value
            entry.rank, entry.version, entry.got = rank, version, entry.value
            if indeterminate and source.random() < 0.15:
                entry = make_indeterminate(source, entry)
        entries.append(entry)
    if not versions:
        for entry in entries:
            entry.version = None
            # An indeterminate add could account for a missing one, so only reads are evidence.
            entry.shows = entry.f == "read"
    return entries


def _impossible_sum(source: random.Random, entries: list[Entry]) -> str:
    entry = pick(source, entries, lambda e: e.f == "read")
    if entry is None:
        return ""
    attempted = sum(e.value for e in entries if e.f == "add" and e.outcome != "fail")
    entry.got = source.choice((-1, attempted + source.randint(1, 5)))
    return f"the read at {entry.start} shows {entry.got}"


def _forgotten_sum(source: random.Random, entries: list[Entry]) -> str:
    """Make a read return less than an earlier read plus the adds since."""
    reads = [e for e in entries if e.f == "read"]
    choices = []
    for read in reads:
        for other in (e for e in reads if read.end < e.start):
            since = [
                e.value
                for e in entries
                if e.f == "add" and e.outcome == "ok" and e.start > read.end and e.end < other.start
            ]
            if read.got + sum(since) > 0:
                choices.append((other, read.got + sum(since) - 1))
    if not choices:
        return ""
    entry, got = source.choice(choices)
    entry.got = got
    return f"the read at {entry.start} shows {entry.got}"


def _wrong_sum(source: random.Random, entries: list[Entry]) -> str:
    entry = pick(source, entries, lambda e: e.f == "read" and e.version is not None)
    if entry is None or any(e.outcome == "info" for e in entries):
        return ""
    entry.got += source.choice((-3, -2, -1, 1, 2, 3))
    return f"the read at {entry.start} shows {entry.got}, which nothing explains"


# -- lists ----------------------------------------------------------------------------------------------------------


def append(source: random.Random) -> list[Entry]:
    """Generate appends of increasing numbers, and reads. Some histories have no versions."""
    moments = Timeline(source)
    versions = source.random() < 0.7
    version = rank = 0
    present: list[int] = []
    entries: list[Entry] = []
    for number in range(source.randint(8, 40)):
        start, end = moments.next()
        if source.random() < 0.45:
            entries.append(Entry("read", start, end, rank, got=list(present), version=version))
            continue
        entry = Entry("append", start, end, rank, value=number)
        if source.random() < 0.1:
            entry = dataclasses.replace(entry, outcome="fail", shows=False)
        elif source.random() < 0.1:
            entry = make_indeterminate(source, entry)
        else:
            version += source.randint(1, 5)
            rank += 1
            present.append(number)
            entry.rank, entry.version, entry.got = rank, version, number
            if source.random() < 0.15:
                entry = make_indeterminate(source, entry)
        entries.append(entry)
    if not versions:
        for entry in entries:
            entry.version = None
    return entries


def _long_read(source: random.Random, entries: Sequence[Entry]) -> Entry | None:
    return pick(source, entries, lambda e: e.f == "read" and len(e.got) > 1)


def _duplicated(source: random.Random, entries: list[Entry]) -> str:
    entry = _long_read(source, entries)
    if entry is None:
        return ""
    element = source.choice(entry.got)
    entry.got = [*entry.got, element]
    return f"{element} is twice in the read at {entry.start}"


def _swapped(source: random.Random, entries: list[Entry]) -> str:
    reads = [e for e in entries if e.f == "read" and len(e.got) > 1]
    if len(reads) < 2:
        return ""
    entry = source.choice(reads)
    position = source.randrange(len(min((r.got for r in reads), key=len)) - 1)
    got = list(entry.got)
    got[position], got[position + 1] = got[position + 1], got[position]
    entry.got = got
    return f"the read at {entry.start} has another order at {position}"


def _hole(source: random.Random, entries: list[Entry]) -> str:
    entry = _long_read(source, entries)
    if entry is None:
        return ""
    position = source.randrange(len(entry.got) - 1)
    lost = entry.got[position]
    others = [e for e in entries if e is not entry and e.f == "read" and lost in e.got]
    if not any(set(entry.got[position:]) & set(e.got[position + 1 :]) for e in others):
        return ""
    entry.got = [e for e in entry.got if e != lost]
    return f"{lost} is missing in the read at {entry.start}"


# -- sets -----------------------------------------------------------------------------------------------------------


def elements(source: random.Random) -> list[Entry]:
    """Generate adds, optional removes and full reads. Some reads have indexes."""
    moments = Timeline(source)
    versions = source.random() < 0.5
    version = rank = 0
    present: list[int] = []
    known: list[int] = []
    entries: list[Entry] = []
    for number in range(source.randint(8, 40)):
        start, end = moments.next()
        roll = source.random()
        if roll < 0.5:
            entries.append(Entry("read", start, end, rank, got=sorted(present), version=version))
            continue
        removes = bool(known) and roll < 0.65
        value = known.pop(source.randrange(len(known))) if removes else number
        entry = Entry("remove" if removes else "add", start, end, rank, value=value)
        if source.random() < 0.1:
            entry = dataclasses.replace(entry, outcome="fail", shows=False)
        elif source.random() < 0.1:
            entry = make_indeterminate(source, entry)
        else:
            version += source.randint(1, 5)
            rank += 1
            if removes:
                present.remove(value)
            else:
                present.append(value)
                known.append(value)
            entry.rank, entry.version, entry.got = rank, version, value
            if source.random() < 0.15:
                entry = make_indeterminate(source, entry)
        entries.append(entry)
    if not versions:
        for entry in entries:
            if entry.f == "read":
                entry.version = None
    return entries


def _add_and_remove(entries: Sequence[Entry], value: int) -> tuple[Entry, Entry | None]:
    """Return the entries that added and, optionally, removed an element."""
    add = next(e for e in entries if e.f == "add" and e.value == value)
    removes = [e for e in entries if e.f == "remove" and e.value == value and e.outcome != "fail"]
    return add, removes[0] if removes else None


def _element_lost(source: random.Random, entries: list[Entry]) -> str:
    choices = []
    for entry in (e for e in entries if e.f == "read"):
        for value in entry.got:
            add, remove = _add_and_remove(entries, value)
            known = add.ended < entry.start or any(
                e.f == "read" and value in e.got and e.end < entry.start for e in entries
            )
            if known and (remove is None or remove.start > entry.end):
                choices.append((entry, value))
    if not choices:
        return ""
    entry, value = source.choice(choices)
    entry.got = [e for e in entry.got if e != value]
    return f"{value} is missing in the read at {entry.start}"


def _element_reappears(source: random.Random, entries: list[Entry]) -> str:
    choices = []
    for entry in (e for e in entries if e.f == "read"):
        for add in (e for e in entries if e.f == "add" and e.value not in entry.got):
            _, remove = _add_and_remove(entries, add.value)
            gone = remove is not None and (
                remove.ended < entry.start
                or any(
                    e.f == "read"
                    and add.value not in e.got
                    and add.ended < e.start
                    and e.end < entry.start
                    for e in entries
                )
            )
            if gone or add.start > entry.end or add.outcome == "fail":
                choices.append((entry, add.value))
    if not choices:
        return ""
    entry, value = source.choice(choices)
    entry.got = sorted([*entry.got, value])
    return f"{value} is in the read at {entry.start}"


def _conflicting_order(source: random.Random, entries: list[Entry]) -> str:
    """Make two reads each see a different one of two permanent elements."""
    stay = {e.value for e in entries if e.f == "add"} - {e.value for e in entries if e.f == "remove"}  # fmt: skip
    reads = [e for e in entries if e.f == "read"]
    choices = [
        (read, other, first, second)
        for read in reads
        for other in reads
        for first in stay & set(read.got) - set(other.got)
        for second in stay & set(read.got) & set(other.got)
        if len(reads) > 2
    ]
    if not choices:
        return ""
    read, other, first, second = source.choice(choices)
    read.got = [e for e in read.got if e != second]
    return f"the read at {read.start} has {first} without {second}, the one at {other.start} {second} without {first}"


def _index_mismatch(source: random.Random, entries: list[Entry]) -> str:
    """A read with an index must contain exactly the elements at that index."""
    permanent = [
        e.value
        for e in entries
        if e.f == "add"
        and e.outcome == "ok"
        and all(r.outcome == "ok" for r in entries if r.f == "remove" and r.value == e.value)
    ]
    entry = pick(source, entries, lambda e: e.f == "read" and e.version is not None)
    if entry is None or not permanent:
        return ""
    value = source.choice(permanent)
    entry.got = sorted({*entry.got} ^ {value})
    return f"the read at {entry.start} is wrong about {value}"


OBJECTS = {
    "register": Subject(
        check_register,
        register,
        (
            misordered_read(reads_by_rank),
            _phantom_value,
            _lost_update,
            _same_version,
            denied("cas"),
        ),
    ),
    "monotonic": Subject(check_monotonic, stale_reads, (_node_regresses,)),
    "counter": Subject(
        check_counter,
        counter,
        (misordered_read(reads_by_rank), _impossible_sum, _forgotten_sum, _wrong_sum),
    ),
    "append": Subject(
        check_append,
        append,
        (
            misordered_read(reads_by_rank),
            _phantom_value,
            _same_version,
            denied("append"),
            _duplicated,
            _swapped,
            _hole,
        ),
    ),
    "set": Subject(
        check_set,
        elements,
        (_element_lost, _element_reappears, _conflicting_order, _index_mismatch, denied("add")),
    ),
}
