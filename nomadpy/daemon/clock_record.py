"""Save the time regularly, so that an agent notices a clock that jumped while it was not running."""

import asyncio
from pathlib import Path

import msgspec

from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop import clock_jumps
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

FILE = "last-clock-reading"
_SAVE_S = 600.0


class _Reading(msgspec.Struct, frozen=True):
    time_ns: int
    steady_s: float


def load_reading(clock: Clock, data_dir: Path) -> None:
    """Call this before anything can expire."""
    try:
        last = msgspec.json.decode((data_dir / FILE).read_bytes(), type=_Reading)
    except FileNotFoundError:
        last = _Reading(clock.now_ns(), clock_jumps.TRUSTED_AFTER_S)
    except (OSError, msgspec.DecodeError) as error:
        log.warning("cannot read the last clock reading", error=str(error))
        last = _Reading(0, 0)
    clock_jumps.resume(clock, last.time_ns, last.steady_s)


async def save_readings(clock: Clock, data_dir: Path) -> None:
    """Run until canceled. Losing a write only postpones deletions, so none is synced."""
    while True:
        reading = _Reading(
            clock.now_ns(), min(clock_jumps.steady_s(clock), clock_jumps.TRUSTED_AFTER_S)
        )
        try:
            await asyncio.to_thread(
                replace_file, data_dir / FILE, msgspec.json.encode(reading), 0o600, fsync=False
            )
        except OSError as error:
            log.warning("cannot save the clock reading", error=str(error))
        if await clock_jumps.sleep_unless_jump(clock, _SAVE_S):
            log.warning("the clock has jumped; deletions by age wait for up to a day")
