"""Wake asyncio tasks that wait for a change."""

from __future__ import annotations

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
