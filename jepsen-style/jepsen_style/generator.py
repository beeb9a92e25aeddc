"""The phases of a run and the schedule of overlapping faults. Pure.

The same seed produces the same requests and faults, but it does not determine which server is the leader. Sequential
schedules are in nomadpy/faults/schedule.py.
"""

from collections.abc import Mapping
from typing import Literal

import msgspec

from nomadpy.faults.schedule import CALM_S, FAULT_S, GRACE_S, Requests, Step, chance, one_of_each

PhaseName = Literal["safety", "heal", "liveness", "final"]

# Faults that overlap.
MAX_AT_ONCE = 3
NEXT_S = (1.0, 5.0)
CALM_EVERY = 4


class Phase(msgspec.Struct, frozen=True):
    """One phase of a run.

    safety: the workload runs under faults. heal: all faults are reverted. liveness: every node must respond again.
    final: the state is read once from every node.
    """

    name: PhaseName
    seconds: float


def phases(time_limit_s: float, liveness_s: float = 5.0) -> list[Phase]:
    """Return the phases of a run. The time limit applies to the safety phase."""
    return [
        Phase("safety", time_limit_s),
        Phase("heal", 0.0),
        Phase("liveness", liveness_s),
        Phase("final", 0.0),
    ]


def overlapping(
    seed: int, families: Mapping[str, str], time_limit_s: float, requests: Requests = ()
) -> list[Step]:
    """Return overlapping faults of different families, by start time. Every nemesis runs before any repeats.

    families: each nemesis's family. As in `schedule`, the run starts without faults, and all end before the limit. A
    quiet period follows every CALM_EVERY faults.
    """
    if not families:
        return []
    source = chance(seed, "nemesis")
    steps: list[Step] = []
    waiting: list[str] = []
    now = GRACE_S
    while now + 1.0 <= time_limit_s:
        if not waiting:
            waiting = list(families)
            source.shuffle(waiting)
            waiting = one_of_each(waiting, requests)
        active = [step for step in steps if step.end_s > now]
        busy = {families[step.nemesis] for step in active}
        free = [name for name in waiting if families[name] not in busy]
        if not free or len(active) >= MAX_AT_ONCE:
            now = min(step.end_s for step in active)
            continue
        waiting.remove(free[-1])
        end = min(now + source.uniform(*FAULT_S), time_limit_s)
        steps.append(Step(free[-1], now, end, f"{seed}/fault-{len(steps)}"))
        now += source.uniform(*NEXT_S)
        if len(steps) % CALM_EVERY == 0:
            # Add a quiet period, so that the cluster has a quorum for part of the run.
            now = max(now, *(step.end_s for step in steps)) + source.uniform(*CALM_S)
    return steps
