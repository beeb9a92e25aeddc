"""Draw a schedule of overlapping faults from a seed. Pure."""

from collections.abc import Callable, Sequence

from nomadpy.api_client.errors import UsageError
from nomadpy.faults.schedule import CALM_S, FAULT_S, GRACE_S, MAX_FAULTS, Step, chance

_BURST_SIZE = 3
_SHORTEST_S = GRACE_S + FAULT_S[0]
_LONGEST_S = 3600.0


def check_time_limit(limit_s: float) -> None:
    """Raise UsageError unless a schedule can be drawn for this duration."""
    if not _SHORTEST_S <= limit_s <= _LONGEST_S:
        raise UsageError(
            f"Without -schedule, -time-limit must be from {_SHORTEST_S:g}s to 1h, not {limit_s:g}s"
        )


def draw_schedule(
    seed: int, names: Sequence[str], limit_s: float, conflict: Callable[[str, str], bool]
) -> list[Step]:
    """Return bursts of faults with pauses between them. Times are whole seconds, so that the text replays them exactly.

    conflict: whether the first fault cannot start during the second.
    """
    entropy = chance(seed, "bursts")
    steps: list[Step] = []
    start_s = GRACE_S
    while names and start_s + FAULT_S[0] <= limit_s:
        candidates = sorted(set(names))
        entropy.shuffle(candidates)
        burst: list[Step] = []
        for name in candidates:
            if len(burst) == _BURST_SIZE or start_s + FAULT_S[0] > limit_s:
                break
            if not any(conflict(name, step.nemesis) for step in burst):
                end_s = min(start_s + round(entropy.uniform(*FAULT_S)), int(limit_s))
                burst.append(Step(name, start_s, end_s, str(len(steps) + len(burst))))
                start_s += round(entropy.uniform(1, 2))
        steps += burst
        start_s = max(step.end_s for step in burst) + round(entropy.uniform(*CALM_S))
    return steps[:MAX_FAULTS]


def schedule_text(steps: Sequence[Step]) -> str:
    """Return the value of -schedule that runs these steps."""
    return ", ".join(
        f"{step.nemesis}@{step.start_s:g}s+{step.end_s - step.start_s:g}s" for step in steps
    )
