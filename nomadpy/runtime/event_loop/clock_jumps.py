"""Notice jumps of the wall clock, so that a wrong time does no lasting harm.

No host can tell whether its clock was right before a jump or after it. Two rules are safe either way: a time of a past
event that is in the future makes the next one due (`is_future`), and nothing is erased for its age until the clock has run
steadily for that long, or for a day (`has_expired`).
"""

import asyncio
import math
import weakref
from dataclasses import dataclass

from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.loop_clock import LoopClock
from nomadpy.runtime.event_loop.ticks import until_tick_s
from nomadpy.runtime.units import CLOCK_TOLERANCE, SECOND

TRUSTED_AFTER_S = 24 * 3600.0
"""How long an operator has to correct a clock before it counts as right."""
POLL_S = 30.0
_MAX_RESTART_NS = 3600 * SECOND
"""A longer downtime cannot be told apart from a jump."""


@dataclass
class _Steadiness:
    """The last reading of one clock, and the monotonic time at which its last jump was noticed."""

    offset_ns: int
    now_s: float
    since_s: float = -math.inf


_steadiness: weakref.WeakKeyDictionary[Clock, _Steadiness] = weakref.WeakKeyDictionary()
"""By clock, so that all parts of an agent share one, and each simulated host has its own."""


def _observe(clock: Clock) -> _Steadiness:
    if isinstance(clock, LoopClock):
        clock = clock.source  # Its pauses would look like jumps.
    now_s = clock.monotonic()
    offset_ns = clock.now_ns() - round(now_s * SECOND)
    known = _steadiness.setdefault(clock, _Steadiness(offset_ns, now_s))
    if abs(offset_ns - known.offset_ns) > CLOCK_TOLERANCE:
        known.since_s = now_s
    known.offset_ns = offset_ns
    known.now_s = now_s
    return known


def steady_s(clock: Clock) -> float:
    """Return the seconds since the clock's last jump was noticed, or infinity once it counts as right."""
    known = _observe(clock)
    elapsed_s = known.now_s - known.since_s
    return elapsed_s if elapsed_s < TRUSTED_AFTER_S else math.inf


def wall_offset_ns(clock: Clock) -> int:
    """Return a number that changes by the size of each jump."""
    return _observe(clock).offset_ns


def resume(clock: Clock, last_ns: int, was_steady_s: float) -> None:
    """Continue from the time and the `steady_s` that the host's previous process saved last."""
    is_continuous = -CLOCK_TOLERANCE <= clock.now_ns() - last_ns <= _MAX_RESTART_NS
    known = _observe(clock)
    known.since_s = known.now_s - (was_steady_s if is_continuous else 0)


def is_future(time_ns: int, now_ns: int) -> bool:
    """Whether a time is further ahead than the usual skew between hosts explains."""
    return time_ns > now_ns + CLOCK_TOLERANCE


def has_expired(clock: Clock, start_ns: int, end_ns: int) -> bool:
    """Whether a period is over, and no recent jump can be the reason."""
    return end_ns <= clock.now_ns() and abs(end_ns - start_ns) <= steady_s(clock) * SECOND


async def sleep_unless_jump(clock: Clock, wait_s: float, poll_s: float = POLL_S) -> bool:
    """Sleep, but return True early if the wall clock jumps."""
    since_s = _observe(clock).since_s
    while wait_s > 0:
        step_s = min(wait_s, until_tick_s(poll_s))
        await asyncio.sleep(step_s)
        wait_s -= step_s
        if _observe(clock).since_s != since_s:
            return True
    return False
