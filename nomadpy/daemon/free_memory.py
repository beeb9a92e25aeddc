"""Free old states off the event loop, and return memory to the OS after a restore.

A long list, a state check or a snapshot in progress holds an old state, and with it every row
replaced since. Dropping the last reference would free all of those rows in one long pause.

During a restore, a server briefly holds two states and the snapshot. Unless told otherwise, the
C allocator keeps that memory after it is freed, which is a third of the process size in a small
cluster.
"""

import asyncio
import sys

from nomadpy.runtime import libc
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.incremental_free import release
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore

PAUSES_S = (2.0, 8.0, 20.0, 60.0)
"""When to trim after a restore. Requests, state checks and snapshots in progress keep the old state
alive.
"""
MANY_ROWS = 5_000
"""The number of changed rows after which an old state is freed in a thread."""
LOOK_S = 1.0


class _Version:
    """One version of the state. `changes` is the cumulative number of changed rows before it."""

    __slots__ = ("changes", "snapshot")

    def __init__(self, snapshot: Snapshot, changes: int) -> None:
        self.snapshot = snapshot
        self.changes = changes

    @property
    def in_use(self) -> bool:
        # The attribute and the argument are two references.
        return sys.getrefcount(self.snapshot) > 2


class FreeMemory:
    """Tracks one server's state versions."""

    def __init__(self, store: StateStore) -> None:
        self._restored = asyncio.Event()
        self._aged = asyncio.Event()
        self._store = store
        self._changes = 0
        self._recent = [_Version(store.snapshot(), 0)]
        self._old: list[_Version] = []
        store.subscribe(self._changed)

    async def run(self) -> None:
        """Free memory until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._release_old(), name="release-states")
            tasks.create_task(self._trim_after_restores(), name="trim-memory")

    async def _release_old(self) -> None:
        while True:
            await self._aged.wait()
            await asyncio.sleep(LOOK_S)
            unused = [past for past in self._old if not past.in_use]
            self._old = [past for past in self._old if past not in unused]
            if not self._old:
                self._aged.clear()
            await asyncio.to_thread(release, unused)

    async def _trim_after_restores(self) -> None:
        while True:
            await self._restored.wait()
            self._restored.clear()
            for pause_s in PAUSES_S:
                await asyncio.sleep(pause_s)
                await asyncio.to_thread(libc.malloc_trim)

    def _changed(self, changes: ChangeSet) -> None:
        self._changes += MANY_ROWS if changes.restored else len(changes.changes)
        if changes.restored:
            self._restored.set()
        while self._recent and self._changes - self._recent[0].changes >= MANY_ROWS:
            self._old.append(self._recent.pop(0))
            self._aged.set()
        self._recent = [past for past in self._recent if past.in_use]
        self._recent.append(_Version(self._store.snapshot(), self._changes))
