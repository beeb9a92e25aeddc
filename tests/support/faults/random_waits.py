"""Random histories of blocking queries."""

import bisect
import random
from typing import Any

from nomadpy.faults.checkers.blocking import check_blocking
from tests.support.faults.random_histories import Entry, Subject, is_contradicted, pick

WAIT_MS = 4_000


def waits(source: random.Random) -> list[Entry]:
    """Generate writes, and queries that block for a newer version."""
    now, version = 100, 0
    entries: list[Entry] = []
    # When each version took effect.
    times, versions, elements = [0], [0], [0]
    for number in range(1, source.randint(4, 14)):
        now += source.choice((15, 200, 1_500, 6_000))
        entry = Entry("write", now - source.randint(0, 10), now + source.randint(0, 30), value={"element": number})  # fmt: skip
        applied = source.random() < 0.9
        if applied:
            version += source.randint(1, 5)
            times.append(now)
            versions.append(version)
            elements.append(number)
            entry.rank, entry.version, entry.got = len(times) - 1, version, entry.value
        if not applied or source.random() < 0.15:
            entry.outcome, entry.version, entry.got, entry.shows = "info", None, None, False
        entries.append(entry)
    for _ in range(source.randint(6, 25)):
        start = source.randint(50, now + 500)
        rank = bisect.bisect_right(times, start) - 1
        known = source.choice((0, rank, rank, source.randint(0, rank)))
        responded_at = start + source.randint(0, 10)
        if known == rank and versions[rank]:
            following = times[rank + 1] if rank + 1 < len(times) else start + 2 * WAIT_MS
            responded_at = min(following + source.randint(0, 15), start + WAIT_MS)
        rank = bisect.bisect_right(times, responded_at) - 1
        request = {"index": versions[known], "wait_s": WAIT_MS / 1e3}
        got = {**request, **_body(versions, elements, rank)}
        end = responded_at + source.randint(0, 20)
        if got["found"] <= request["index"]:
            end = max(end, start + WAIT_MS)
        entries.append(Entry("wait", start, end, rank, value=request, got=got))
    return entries


def _body(versions: list[int], elements: list[int], rank: int) -> dict[str, Any]:
    element = elements[rank] if rank else None
    return {"found": versions[rank], "version": versions[rank], "element": element}


def _bodies(entries: list[Entry]) -> dict[int, dict[str, Any]]:
    """Return the body for each rank that is known with certainty."""
    bodies = {e.rank: {k: e.got[k] for k in ("found", "version", "element")} for e in entries if e.f == "wait"}  # fmt: skip
    for entry in entries:
        if entry.f == "write" and entry.outcome == "ok":
            bodies[entry.rank] = {
                "found": entry.version,
                "version": entry.version,
                "element": entry.value["element"],
            }
    return bodies


def _wrong_state(source: random.Random, entries: list[Entry]) -> str:
    bodies = _bodies(entries)
    choices = [
        (entry, rank)
        for entry in entries
        if entry.f == "wait"
        for rank in bodies
        if rank != entry.rank and is_contradicted(entries, entry, rank)
    ]
    if not choices:
        return ""
    entry, rank = source.choice(choices)
    entry.got = {**entry.got, **bodies[rank]}
    return f"the query at {entry.start} shows state {rank} and not {entry.rank}"


def _index_ahead(source: random.Random, entries: list[Entry]) -> str:
    """Return an index whose body lacks an earlier write."""
    bodies = _bodies(entries)
    entry = pick(source, entries, lambda e: e.f == "wait" and e.rank < max(bodies))
    if entry is None:
        return ""
    later = min(rank for rank in bodies if rank > entry.rank)
    entry.got = {**entry.got, "found": bodies[later]["version"]}
    return f"the query at {entry.start} has index {entry.got['found']} and version {entry.got['version']}"


def _index_behind(source: random.Random, entries: list[Entry]) -> str:
    entry = pick(source, entries, lambda e: e.f == "wait" and e.got["version"] > 0)
    if entry is None:
        return ""
    entry.got = {**entry.got, "found": entry.got["version"] - 1}
    return f"the query at {entry.start} has an index below its version"


def _other_element(source: random.Random, entries: list[Entry]) -> str:
    acknowledged = {e.version for e in entries if e.f == "write" and e.outcome == "ok"}
    entry = pick(source, entries, lambda e: e.f == "wait" and e.got["version"] in acknowledged)
    if entry is None:
        return ""
    entry.got = {**entry.got, "element": entry.got["element"] + source.choice((-1, 1, 50))}
    return f"the query at {entry.start} shows {entry.got['element']}"


def _missed_wakeup(source: random.Random, entries: list[Entry]) -> str:
    choices = [
        (entry, change)
        for entry in entries
        if entry.f == "wait" and entry.value["index"]
        for change in entries
        if change.f == "write"
        and change.outcome == "ok"
        and (change.version or 0) > entry.value["index"]
        and max(change.end, entry.start) + 1_600 < entry.start + WAIT_MS
    ]
    if not choices:
        return ""
    entry, change = source.choice(choices)
    entry.end = entry.start + WAIT_MS + 1
    return f"the query at {entry.start} sleeps through the write at {change.start}"


def _denied(source: random.Random, entries: list[Entry]) -> str:
    seen = {e.got["element"] for e in entries if e.f == "wait"}
    entry = pick(source, entries, lambda e: e.f == "write" and e.value["element"] in seen)
    if entry is None:
        return ""
    entry.outcome, entry.version, entry.got = "fail", None, None
    return f"the write of {entry.value} did not happen"


WAITS = {
    "blocking": Subject(
        check_blocking,
        waits,
        (_wrong_state, _index_ahead, _index_behind, _other_element, _missed_wakeup, _denied),
    )
}
