"""Random histories that are valid by construction, and ways to corrupt them.

Operations take effect sequentially at known times, which determine their results. Each then gets an earlier start and a
later end, so that many overlap. Corruptions rely on these known effects, never on the checkers.
"""

import dataclasses
import random
from collections.abc import Callable, Sequence
from typing import Any

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import NEMESIS, History, Op

MS = 1_000_000


@dataclasses.dataclass
class Entry:
    """One operation, with times in milliseconds.

    rank: the number of state changes that it has seen, including its own.
    shows: whether its response reveals the state.
    unsure: the outcome that the client cannot know.
    """

    f: str
    start: int
    end: int
    rank: int = 0
    outcome: str = "ok"
    key: str = "k"
    value: Any = None
    got: Any = None
    version: int | None = None
    cas: int | None = None
    node: str = "n1"
    error: str = ""
    process: int = -1
    shows: bool = True

    @property
    def ended(self) -> float:
        """The time by which it had definitely finished."""
        return float("inf") if self.outcome == "info" else self.end


Corruption = Callable[[random.Random, list[Entry]], str]
"""Corrupts a valid history. Returns a description, or "" if it does not apply."""


@dataclasses.dataclass(frozen=True)
class Subject:
    """A checker, a generator of valid histories (`make`), and corruptions (`breaks`)."""

    check: Callable[[History], Result]
    make: Callable[[random.Random], list[Entry]]
    breaks: Sequence[Corruption]


def recorded(entries: Sequence[Entry]) -> History:
    """Return the history as the kit would record it, with one operation at a time per client."""
    ops: list[Op] = []
    busy: dict[int, int] = {}
    for entry in sorted(entries, key=lambda e: (e.start, e.end)):
        if entry.f == "restarted":
            ops.append(
                Op(time=entry.start * MS, type="info", process=NEMESIS, f=entry.f, node=entry.node)
            )
            continue
        process = entry.process
        if process < 0:
            process = next((p for p, until in busy.items() if until < entry.start), len(busy))
            busy[process] = entry.end
            if entry.outcome == "info":
                busy[process] = 1 << 60
        common = {"process": process, "f": entry.f, "key": entry.key, "node": entry.node}
        ops += [
            Op(time=entry.start * MS, type="invoke", value=entry.value, cas=entry.cas, **common),
            Op(
                time=entry.end * MS,
                type=entry.outcome,  # type: ignore[arg-type]
                value=entry.got,
                version=entry.version,
                error=entry.error,
                **common,
            ),
        ]
    return History(ops)


class Timeline:
    """Generates increasing effect times, and an interval around each."""

    def __init__(self, source: random.Random, *, step: int = 12, reach: int = 25) -> None:
        self.source = source
        self.now = 100
        self._step, self._reach = step, reach

    def next(self) -> tuple[int, int]:
        """Return the next effect's (start, end)."""
        self.now += self.source.randint(1, self._step)
        reach = self.source.choice((2, self._reach))
        return self.now - self.source.randint(0, reach), self.now + self.source.randint(0, reach)


def make_indeterminate(source: random.Random, entry: Entry) -> Entry:
    """Make the entry's outcome unknown. It may take effect long after the client gave up."""
    if source.random() < 0.5:
        entry.end = source.randint(entry.start, entry.end)
    return dataclasses.replace(entry, outcome="info", got=None, version=None, shows=False)


def is_contradicted(entries: Sequence[Entry], entry: Entry, rank: int) -> bool:
    """Whether other entries prove that `entry` cannot have seen the state at `rank`, since state never regresses."""
    return any(
        other is not entry
        and other.shows
        and (
            (other.ended < entry.start and other.rank > rank)
            or (other.start > entry.end and other.rank < rank)
        )
        for other in entries
    )


def pick(
    source: random.Random, entries: Sequence[Entry], allowed: Callable[[Entry], bool]
) -> Entry | None:
    """Return a random allowed entry, or None."""
    candidates = [e for e in entries if allowed(e)]
    return source.choice(candidates) if candidates else None


def misordered_read(states: Callable[[Sequence[Entry]], dict[int, Entry]]) -> Corruption:
    """Make a read return a state that other entries prove too old or too new.

    states: given a history, returns a response for each rank that was read.
    """

    def corrupt(source: random.Random, entries: list[Entry]) -> str:
        known = states(entries)
        choices = [
            (entry, rank)
            for entry in entries
            if entry.f == "read" and entry.outcome == "ok"
            for rank in known
            if rank != entry.rank and is_contradicted(entries, entry, rank)
        ]
        if not choices:
            return ""
        entry, rank = source.choice(choices)
        description = f"the read at {entry.start} shows state {rank} and not {entry.rank}"
        entry.got, entry.version, entry.rank = known[rank].got, known[rank].version, rank
        return description

    return corrupt


def reads_by_rank(entries: Sequence[Entry]) -> dict[int, Entry]:
    """Return a successful read for each rank that was read."""
    return {e.rank: dataclasses.replace(e) for e in entries if e.f == "read" and e.outcome == "ok"}


def denied(f: str) -> Corruption:
    """Mark an observed write as definitely failed."""

    def corrupt(source: random.Random, entries: list[Entry]) -> str:
        def visible(entry: Entry) -> bool:
            return entry.f == f and entry.outcome != "fail" and _is_seen(entry, entries)

        entry = pick(source, entries, visible)
        if entry is None:
            return ""
        entry.outcome, entry.version, entry.got = "fail", None, None
        return f"{f} of {entry.value} did not happen"

    return corrupt


def _is_seen(entry: Entry, entries: Sequence[Entry]) -> bool:
    for other in entries:
        if other.f == "read" and other.outcome == "ok":
            got = other.got
            if got == entry.value or (isinstance(got, list) and entry.value in got):
                return True
    return False
