"""Wait briefly for results. Unlike a watch, this does not wake a caller when its run starts."""

import asyncio

from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.store import StateStore
from nomadpy.state.schema import RUNS


class ResultWaiters:
    """At most one caller waits for each run."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._waiting: dict[str, asyncio.Future[None]] = {}
        store.subscribe(self._changed, (RUNS.name,))

    async def wait(self, run_id: str, timeout_s: float) -> None:
        """Return once a run has finished or the time is up, or immediately if another caller is waiting for it."""
        row = self._store.snapshot().rows(RUNS).get(run_id)
        if row is None or row.run.finished or row.hold == "time" or run_id in self._waiting:
            return
        loop = asyncio.get_running_loop()
        done = self._waiting[run_id] = loop.create_future()
        timer = loop.call_later(timeout_s, self._wake, run_id)
        try:
            await done
        finally:
            timer.cancel()
            del self._waiting[run_id]

    def _changed(self, changes: ChangeSet) -> None:
        for change in changes.changes if self._waiting else ():
            if change.table == RUNS.name and change.after is not None and change.after.run.finished:
                self._wake(change.key)

    def _wake(self, run_id: str) -> None:
        done = self._waiting.get(run_id)
        if done is not None and not done.done():
            done.set_result(None)
