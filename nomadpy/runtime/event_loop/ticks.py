"""Coalesce the timers of periodic checks, because waking an idle process costs more than most of the checks do."""

import asyncio

from nomadpy.runtime.event_loop.fair_selector import FairLoop


async def next_tick(interval_s: float) -> None:
    """Sleep until the next multiple of the interval. That can be immediately, so do not use this for a timeout or backoff.

    Other loops sleep for the whole interval, so that the simulator's servers, which share one, do not run in lockstep.
    """
    await asyncio.sleep(until_tick_s(interval_s))


def until_tick_s(interval_s: float) -> float:
    """Return how long `next_tick` would sleep."""
    loop = asyncio.get_running_loop()
    elapsed_s = loop.time() % interval_s if isinstance(loop, FairLoop) else 0
    return interval_s - elapsed_s
