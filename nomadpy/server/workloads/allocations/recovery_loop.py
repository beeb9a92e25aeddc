"""Replace the allocations that failed because of an interruption. recovery_rules.py decides which ones did."""

import asyncio

from nomadpy.fsm.commands import AllocTransition
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.allocations.recovery_rules import (
    AFTERMATH_NS,
    is_candidate,
    recovery_time_ns,
)
from nomadpy.server.workloads.evaluations.new_evaluations import for_job
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

CHECK_INTERVAL_S = 2.5


class InterruptionRecovery(Duty):
    """Watches each failure for a while, because the interruption that caused it may be reported later."""

    name = "interruption-recovery"
    tables = ("allocs",)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._watched_since_ns: dict[str, int] = {}
        self._wake = asyncio.Event()

    def restore(self, snapshot: Snapshot) -> None:
        """See Duty."""
        now_ns = self._core.clock.now_ns()
        self._watched_since_ns = {a.id: now_ns for a in snapshot.allocs() if is_candidate(a)}

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        for change in changes.changes:
            alloc = change.after if change.table == "allocs" else None
            if alloc is not None and alloc.client_status == "failed" and is_candidate(alloc):
                self._watched_since_ns[alloc.id] = self._core.clock.now_ns()
                self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            while not self._watched_since_ns:
                self._wake.clear()
                await self._wake.wait()
            await asyncio.sleep(CHECK_INTERVAL_S)
            try:
                for alloc_id in sorted(self._watched_since_ns):
                    await self._check(alloc_id)
                    await asyncio.sleep(0)
            except NomadError as error:
                log.warning("failed to replace an interrupted allocation", error=error.message)

    @counted
    async def _check(self, alloc_id: str) -> None:
        core = self._core
        snapshot, now_ns = core.snapshot(), core.clock.now_ns()
        alloc = snapshot.alloc(alloc_id)
        if alloc is None or alloc.job is None or not is_candidate(alloc):
            del self._watched_since_ns[alloc_id]
            return
        due_ns = recovery_time_ns(snapshot, alloc)
        if due_ns is None:
            if now_ns - self._watched_since_ns[alloc_id] > AFTERMATH_NS:
                del self._watched_since_ns[alloc_id]
        elif due_ns <= now_ns:
            log.info("replacing allocation that failed after an interruption", alloc_id=alloc_id)
            evaluation = for_job(alloc.job, "alloc-failure", entropy=core.entropy, now_ns=now_ns)
            # A user's `job eval -force-reschedule` sets only the second flag, and grants a single retry.
            transition = DesiredTransition(reschedule=True, force_reschedule=True)
            await core.propose(
                AllocTransition(transitions={alloc_id: transition}, evaluations=[evaluation])
            )
