"""Wake asyncio tasks that wait for a change."""

import asyncio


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


async def wait_at_most(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait for an event, and return False if the time ran out first."""
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False
