"""Group the event loop stalls in the node logs by cause.

A paused process or a busy machine also stalls the event loop, so only CPU time affects the verdict.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from nomadpy.faults.checkers.result import Result
from nomadpy.runtime.event_loop.watchdog import STALL_S

MAX_CPU_MS = 500
"""A stall of this length can cost a leader its term."""
SHOWN = 15
FRAMES = 4
_LINE = re.compile(
    r'event loop stalled: stalled_ms=(\d+) cpu_ms=(\d+) .*? work="(.*)" not_logged=(\d+)'
)


class Stall(NamedTuple):
    """One logged stall. `not_logged` counts the stalls suppressed since the previous one."""

    cpu_ms: int
    stalled_ms: int
    node: str
    cause: str
    not_logged: int


def check_stalls(logs: Mapping[str, str]) -> Result:
    """logs: each node's log by its name."""
    stalls = [
        Stall(int(cpu), int(stalled), node, " < ".join(work.split(" < ")[:FRAMES]), int(suppressed))
        for node, text in logs.items()
        for stalled, cpu, work, suppressed in _LINE.findall(text)
    ]
    working = [stall for stall in stalls if stall.cpu_ms > STALL_S * 1000]
    waiting = [stall for stall in stalls if stall.cpu_ms <= STALL_S * 1000]
    worked = sorted(_by_cause(working), key=max, reverse=True)
    waited = sorted(_by_cause(waiting), key=len, reverse=True)
    max_ms = max((stall.cpu_ms for stall in stalls), default=0)
    return Result(
        checker="stalls",
        valid=max_ms <= MAX_CPU_MS,
        summary=f"{len(working)} while working, with at most {max_ms} ms of CPU time; {len(waiting)} while "
        f"paused or waiting; {sum(stall.not_logged for stall in stalls)} more were not logged",
        offending=[
            *(f"working: {_describe(group)}" for group in worked[:SHOWN]),
            *(f"waiting: {_describe(group)}" for group in waited[: SHOWN // 3]),
        ],
    )


def _by_cause(stalls: list[Stall]) -> list[list[Stall]]:
    groups: dict[str, list[Stall]] = {}
    for stall in stalls:
        groups.setdefault(stall.cause, []).append(stall)
    return list(groups.values())


def _describe(group: list[Stall]) -> str:
    worst = max(group)
    return f"{len(group)}x, {worst.cpu_ms} ms of CPU time in {worst.stalled_ms} ms on {worst.node}: {worst.cause}"
