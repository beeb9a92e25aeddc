"""Expire variable locks using the leader's monotonic clock.

A lock that is not renewed within its TTL expires, and is deleted after its lock delay. Both
steps go through the log, so every server sees the same sequence of holders. A new leader does
not know the last renewals, so it restarts every TTL and delay in full. A lease can therefore
last longer than requested, but never shorter.
"""

import asyncio
import heapq

import msgspec

from nomadpy.fsm.commands import VariableUnlock
from nomadpy.models.access.variable import StoredVariable
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, NotLeaderError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import VariableKey

log = logs.get(__name__)

RETRY_S = 1.0
AT_ONCE = 64
_NS = 1e9


class _Timer(msgspec.Struct):
    """The pending expiration of one lock. `waiting` means that it has not been proposed yet."""

    lock_id: str
    ttl_s: float
    deadline: float
    delayed: bool
    waiting: bool = True


class VariableLocks(Duty):
    """The leader's lock timers, one per lock. `run` proposes expirations as they come due."""

    name = "variable-locks"
    tables = ("variables",)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._timers: dict[VariableKey, _Timer] = {}
        self._heap: list[tuple[float, VariableKey]] = []
        self._changed = asyncio.Event()
        self._active = False

    def __len__(self) -> int:
        return len(self._timers)

    def restore(self, snapshot: Snapshot) -> None:
        """Restart every lock's timer in full."""
        self._timers.clear()
        self._heap.clear()
        for variable in snapshot.locked_variables():
            self._start(variable)
        self._active = True

    def stop(self) -> None:
        """Stop accepting renewals when leadership is lost."""
        self._active = False
        self._timers.clear()
        self._heap.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Start and drop timers as locks come and go."""
        for change in changes.changes:
            if change.table == "variables":
                self._variable_changed(change.before, change.after)

    def _variable_changed(
        self, before: StoredVariable | None, after: StoredVariable | None
    ) -> None:
        variable = after or before
        assert variable is not None
        old_lock = None if before is None else before.lock
        now = None if after is None else after.lock
        if now is None:
            self._timers.pop((variable.namespace, variable.path), None)
        elif after is not None and (
            old_lock is None or old_lock.id != now.id or old_lock.expired is not now.expired
        ):
            self._start(after)

    def renew(self, namespace: str, path: str, lock_id: str) -> bool:
        """Reset a held lock's TTL. Return False if it is not held by this ID or has expired.

        The caller must have confirmed leadership after the request arrived. Raises
        NotLeaderError.
        """
        if not self._active:
            raise NotLeaderError("this server is not the leader yet", leader_address="")
        timer = self._timers.get((namespace, path))
        now = self._core.clock.monotonic()
        if timer is None or timer.lock_id != lock_id or timer.delayed or not timer.waiting:
            return False
        if now >= timer.deadline:
            return False
        self._set((namespace, path), timer, now + timer.ttl_s)
        return True

    async def run(self) -> None:
        """Propose expirations as they come due, until canceled."""
        clock = self._core.clock
        while True:
            due: list[tuple[VariableKey, _Timer]] = []
            now = clock.monotonic()
            while self._heap and self._heap[0][0] <= now and len(due) < AT_ONCE:
                deadline, key = heapq.heappop(self._heap)
                timer = self._timers.get(key)
                # Every renewal leaves a stale entry in the heap.
                if timer is not None and timer.deadline == deadline:
                    timer.waiting = False
                    due.append((key, timer))
            if due:
                async with asyncio.TaskGroup() as group:
                    for key, timer in due:
                        group.create_task(self._end(key, timer), name=f"unlock-{key[1]}")
                continue
            self._changed.clear()
            wait = None if not self._heap else max(0.0, self._heap[0][0] - now)
            await wait_at_most(self._changed, wait)

    @counted
    async def _end(self, key: VariableKey, timer: _Timer) -> None:
        namespace, path = key
        reason = "delayed" if timer.delayed else "expired"
        if not timer.delayed:
            log.info("variable lock expired", namespace=namespace, path=path)
        command = VariableUnlock(
            namespace=namespace, path=path, lock_id=timer.lock_id, reason=reason
        )
        try:
            await self._core.propose(command)
        except NomadError as error:
            log.warning(
                "failed to release variable lock", path=path, reason=reason, error=error.message
            )
            if self._timers.get(key) is timer:
                self._set(key, timer, self._core.clock.monotonic() + RETRY_S)

    def _start(self, variable: StoredVariable) -> None:
        lock = variable.lock
        assert lock is not None
        length_s = (lock.delay if lock.expired else lock.ttl) / _NS
        key = (variable.namespace, variable.path)
        timer = _Timer(lock.id, length_s, 0.0, lock.expired)
        self._timers[key] = timer
        self._set(key, timer, self._core.clock.monotonic() + length_s)

    def _set(self, key: VariableKey, timer: _Timer, deadline: float) -> None:
        timer.deadline = deadline
        heapq.heappush(self._heap, (deadline, key))
        if len(self._heap) > 64 + 8 * len(self._timers):
            self._heap = [(t.deadline, k) for k, t in self._timers.items()]
            heapq.heapify(self._heap)
        self._changed.set()
