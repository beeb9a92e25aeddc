"""Parse a fault schedule, or generate one from a seed. Pure."""

import re
from collections.abc import Collection, Sequence
from typing import Literal

import msgspec

from nomadpy.hcl.durations import parse_duration
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.units import SECOND

GRACE_S = 3.0
FAULT_S = (4.0, 9.0)
CALM_S = (4.0, 8.0)
LENGTH_S = 5.0
"""The default fault duration."""
MAX_FAULTS = 1000
MAX_S = 86_400.0
NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)
"""The name of a fault."""


class Step(msgspec.Struct, frozen=True):
    """A fault from `start_s` to `end_s` of the safety phase. `seed` drives the fault's own random choices.

    `length` is `default` if the schedule had no duration, and `done` if the fault lasts until its command exits.
    """

    nemesis: str
    start_s: float
    end_s: float
    seed: str
    length: Literal["given", "default", "done"] = "given"


def chance(seed: int, who: str) -> SeededEntropy:
    """Return an independent random source for a client or the nemesis."""
    return SeededEntropy(f"{seed}/{who}")


Requests = Sequence[Collection[str]]
"""The nemeses that match each requested fault, such as every target of `kill`."""


def schedule(
    seed: int, nemeses: Sequence[str], time_limit_s: float, requests: Requests = ()
) -> list[Step]:
    """Return sequential faults separated by quiet periods.

    One nemesis per request runs first, and all run before any repeats. The first seconds have no faults, and all faults
    end before the limit.
    """
    if not nemeses:
        return []
    source = chance(seed, "nemesis")
    steps: list[Step] = []
    waiting: list[str] = []
    now = GRACE_S
    while True:
        if not waiting:
            waiting = list(nemeses)
            source.shuffle(waiting)
            waiting = one_of_each(waiting, requests)
        length = source.uniform(*FAULT_S)
        pause_s = source.uniform(*CALM_S)
        if now + 1.0 > time_limit_s:
            return steps
        end = min(now + length, time_limit_s)
        steps.append(Step(waiting.pop(), now, end, f"{seed}/fault-{len(steps)}"))
        now = end + pause_s


def one_of_each(order: list[str], requests: Requests) -> list[str]:
    """Reorder the list, which is consumed from its end, so that one nemesis per request runs first."""
    remaining = list(requests)
    first: list[str] = []
    for nemesis in reversed(order):
        if any(nemesis in request for request in remaining):
            first.append(nemesis)
            remaining = [request for request in remaining if nemesis not in request]
    return [*(n for n in order if n not in first), *reversed(first)]


def scheduled_names(text: str) -> list[str]:
    """Return the faults that a schedule mentions, without validating it."""
    names = (entry.rpartition("@")[0].strip() or entry for entry in _entries(text))
    return list(dict.fromkeys(filter(None, names)))


def _entries(text: str) -> list[str]:
    return [entry.strip() for entry in re.split(r",\s*|[\r\n]+", text.removeprefix("\ufeff"))]


def parse_schedule(text: str, names: Collection[str]) -> list[Step]:
    """Parse `NAME@10s+5s, NAME@20s, NAME@30s+done` (name, start and duration), sorted by start time.

    Commas or newlines separate entries. names: the valid faults. Raises ValueError for an invalid entry.
    """
    entries = _entries(text)
    if len(entries) > MAX_FAULTS:
        raise ValueError(f"the schedule has {len(entries)} faults, but the limit is {MAX_FAULTS}")
    steps = [_step(entry, names, position) for position, entry in enumerate(entries) if entry]
    if not steps:
        raise ValueError("the schedule is empty: write it as NAME@10s+5s, NAME@20s")
    steps.sort(key=lambda step: (step.start_s, step.nemesis))
    last: dict[str, Step] = {}
    for step in steps:
        before = last.get(step.nemesis)
        if before is not None and before.end_s > step.start_s:
            raise ValueError(
                f"{step.nemesis} starts at {step.start_s:g} s, while it is still active from {before.start_s:g} s "
                f"to {before.end_s:g} s"
            )
        last[step.nemesis] = step
    return steps


def _step(entry: str, names: Collection[str], position: int) -> Step:
    excerpt = entry[:80]
    name, at, times = entry.rpartition("@")
    if not at:
        raise ValueError(f'"{excerpt}" has no start time: write it as NAME@10s+5s')
    name = name.strip()
    if name not in names:
        known = ", ".join(sorted(names)) or "none"
        raise ValueError(f'"{excerpt}": unknown fault {name[:80]!r}; choose from: {known}')
    start, plus, length = times.partition("+")
    start_s = _seconds(start, excerpt)
    is_timed = plus and length.strip() != "done"
    length_s = _seconds(length, excerpt) if is_timed else LENGTH_S
    if length_s <= 0:
        raise ValueError(f'"{excerpt}": the duration must be greater than zero')
    if start_s + length_s > MAX_S:
        raise ValueError(f'"{excerpt}" ends more than 24 hours after the run starts')
    step = Step(name, start_s, start_s + length_s, str(position))
    return step if is_timed else msgspec.structs.replace(step, length="done" if plus else "default")


def _seconds(text: str, excerpt: str) -> float:
    try:
        ns = parse_duration(text.strip())
    except ValueError as cause:
        raise ValueError(
            f'"{excerpt}": {text.strip()[:40]!r} is not a duration such as 10s'
        ) from cause
    if ns < 0:
        raise ValueError(f'"{excerpt}": a time cannot be negative')
    return ns / SECOND
