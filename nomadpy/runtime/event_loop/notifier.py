"""Wake asyncio tasks that wait for a change."""

from __future__ import annotations

import asyncio
import contextlib


class ChangeNotifier:
    """Wakes all waiters on the next change. Get `upcoming` before checking state, so that no change is missed."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    @property
    def upcoming(self) -> asyncio.Event:
        """Set by the next `beat`."""
        return self._event

    def beat(self) -> None:
        """Wake all waiters."""
        self._event.set()
        self._event = asyncio.Event()


async def wait_at_most(event: asyncio.Event, timeout_s: float | None) -> None:
    """Return when the event is set or the time is up."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
