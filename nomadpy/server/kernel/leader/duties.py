"""Run the leader's duties, from this server's election until it loses leadership.

A duty subclasses Duty (duty.py), and is added by the core server or by its feature. Duties consume the state's ordered
change feed.
"""

import asyncio
from typing import cast

from nomadpy.models.cluster.operator import LeaderLoop
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.listeners import Listeners
from nomadpy.state.tables import restore_mode


class Duties:
    """One server's duties. `run` lasts for one leadership term."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._duties: list[Duty] = []
        self._by_class: dict[type[Duty], Duty] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._listeners = Listeners(core.store.schema)
        self.active = False
        self.is_scratch = False
        """Whether this server only verifies a snapshot, and so must not use the credentials in it."""
        core.store.subscribe(self._on_change)

    def add[D: Duty](self, duty: D) -> D:
        """Add a duty before the server runs, and return it. Duties see each change in the order in which they were added."""
        self._duties.append(duty)
        self._by_class[type(duty)] = duty
        if type(duty).changed is not Duty.changed:
            self._listeners.add(duty.changed, duty.tables)
        return duty

    def of[D: Duty](self, kind: type[D]) -> D:
        """Return the duty of this class. Raises KeyError if none was added."""
        return cast("D", self._by_class[kind])

    def find[D: Duty](self, kind: type[D]) -> D | None:
        """Like `of`, for a duty that the settings can turn off."""
        return self.of(kind) if kind in self._by_class else None

    async def run(self) -> None:
        """Restore every duty from the state, then run them until canceled."""
        self.active = True
        try:
            self._restore()
            async with asyncio.TaskGroup() as tasks:
                self._tasks = [
                    tasks.create_task(duty.run(), name=duty.name)
                    for duty in filter(self._may_run, self._duties)
                ]
        finally:
            self.active = False
            self._tasks = []
            for duty in self._duties:
                duty.stop()

    def interrupt(self) -> None:
        """Cancel every duty before it can take another step. Canceling `run` takes several turns of the event loop."""
        for task in self._tasks:
            task.cancel()

    def loops(self) -> list[LeaderLoop]:
        """Return each duty's latest activity, sorted by name."""
        summaries = [
            duty.rounds.summary(duty.name, running=self.active and self._may_run(duty))
            for duty in self._duties
        ]
        return sorted(summaries, key=lambda loop: loop.name)

    def _may_run(self, duty: Duty) -> bool:
        state = self._core.snapshot()
        if duty.is_external:
            return not (self.is_scratch or restore_mode.is_isolated(state))
        return not (duty.waits_for_restore and restore_mode.is_restoring(state))

    def _restore(self) -> None:
        # Use a separate call, because a snapshot held by `run` would stay in memory for the whole term.
        snapshot = self._core.snapshot()
        for duty in self._duties:
            duty.restore(snapshot)

    def _on_change(self, changes: ChangeSet) -> None:
        if self.active:
            self._listeners.notify(changes)
