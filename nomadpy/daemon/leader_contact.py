"""Keep on disk when this server last had a leader, so that the length of a power cut is known afterward."""

import asyncio
import contextlib
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.units import SECOND

if TYPE_CHECKING:
    from nomadpy.server.alerts.monitor import AlertMonitor

log = logs.get(__name__)

FILE = "last-leader-contact"
_SAVE_NS = 10 * SECOND


async def track_leader_contact(monitor: AlertMonitor, directory: Path) -> None:
    """Run until canceled. Losing the file costs only the message about one outage."""
    contact, file = monitor.contact, directory / FILE
    with contextlib.suppress(OSError, ValueError):
        contact.last_ns = int(file.read_bytes()[:19])
    saved_ns, previous_error = contact.last_ns, ""
    try:
        while True:
            await next_tick(1.0)
            monitor.observe_leader()
            if abs(contact.last_ns - saved_ns) >= _SAVE_NS:
                saved_ns = contact.last_ns
                error = await asyncio.to_thread(_save, file, saved_ns)
                if error and not previous_error:
                    log.warning("failed to record contact with the leader", error=error)
                previous_error = error
    finally:
        _save(file, contact.last_ns)


def _save(file: Path, time_ns: int) -> str:
    try:
        replace_file(file, str(time_ns).encode(), 0o600)
    except OSError as error:
        return str(error)
    return ""
