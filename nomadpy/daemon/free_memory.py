"""Give memory back to the system after a restore.

For a moment a restoring server holds two states and the snapshot. The C library keeps what is freed of that, a third of the
process in a small cluster, unless it is told not to.
"""

from __future__ import annotations

import asyncio
import ctypes

from nomadpy.state.changes import ChangeSet
from nomadpy.state.release import release
from nomadpy.state.store import StateStore

PAUSES_S = (2.0, 8.0, 20.0, 60.0)
"""When to look after a restore: requests, the check of the state and a snapshot that is being written hold the old state on."""


class FreeMemory:
    """Follows the state of one server."""

    def __init__(self, store: StateStore) -> None:
        self._restored = asyncio.Event()
        self._store = store
        self._newest = store.snapshot()
        self._replaced: list[object] = []
        store.subscribe(self._changed)

    async def run(self) -> None:
        """Watch for restores until cancelled."""
        while True:
            await self._restored.wait()
            self._restored.clear()
            for pause_s in PAUSES_S:
                await asyncio.sleep(pause_s)
                await asyncio.to_thread(release, self._replaced)
                await asyncio.to_thread(trim)

    def _changed(self, changes: ChangeSet) -> None:
        if changes.restored:
            # Otherwise the event loop would free the old tables, all at once.
            self._replaced.append(self._newest)
            self._restored.set()
        self._newest = self._store.snapshot()


def trim() -> bool:
    """Return free memory to the system; whether there was any, and the C library can."""
    try:
        return bool(ctypes.CDLL(None).malloc_trim(0))
    except (OSError, AttributeError):
        # Only glibc has it.
        return False
