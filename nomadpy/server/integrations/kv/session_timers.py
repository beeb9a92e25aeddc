"""Expire sessions and end lock delays, using the leader's monotonic clock.

Both go through the log, so every server sees the same sequence of lock holders. A new leader does
not know the last renewals, so it restarts every TTL and delay in full: they can last longer than
requested, but never shorter.
"""

import asyncio
import heapq

from nomadpy.feature_state.kv.commands import LockDelayEnd, SessionInvalidate
from nomadpy.feature_state.kv.schema import LOCK_DELAYS, SESSIONS, SessionKey
from nomadpy.fsm.commands import Command
from nomadpy.models.consul.sessions import MAX_LOCK_DELAY_NS, NODE_CHECK, LockDelay, Session
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, NotLeaderError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values

log = logs.get(__name__)

TTL_MULTIPLIER = 2
"""Consul waits twice the TTL, and clients such as Patroni halve their TTL to compensate."""
SERVER_SILENCE_S = 20.0
"""How long a server can be unreachable before its node check fails."""
RETRY_S = 1.0
BATCH = 256


class _Deadlines[K: tuple[str | int, ...]]:
    """A deadline for each key, which can be moved or removed."""

    def __init__(self) -> None:
        self._deadlines: dict[K, float] = {}
        self._heap: list[tuple[float, K]] = []

    def get(self, key: K) -> float | None:
        return self._deadlines.get(key)

    def set(self, key: K, deadline: float) -> None:
        self._deadlines[key] = deadline
        heapq.heappush(self._heap, (deadline, key))
        # Every renewal leaves a stale entry in the heap.
        if len(self._heap) > 64 + 4 * len(self._deadlines):
            self._heap = sorted((due, name) for name, due in self._deadlines.items())

    def remove(self, key: K) -> None:
        self._deadlines.pop(key, None)

    def clear(self) -> None:
        self._deadlines.clear()
        self._heap.clear()

    def earliest(self) -> float | None:
        while self._heap and self._deadlines.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def take_due(self, now: float) -> list[K]:
        """Remove and return up to BATCH keys whose deadline has passed."""
        due: list[K] = []
        while len(due) < BATCH and (deadline := self.earliest()) is not None and deadline <= now:
            due.append(heapq.heappop(self._heap)[1])
            del self._deadlines[due[-1]]
        return due


class SessionTimers(Duty):
    """The leader's timers for session TTLs, lock delays, and the servers that have sessions."""

    name = "session-timers"
    tables = (SESSIONS.name, LOCK_DELAYS.name)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._ttls = _Deadlines[SessionKey]()
        self._delays = _Deadlines[tuple[str, str, int]]()
        self._changed = asyncio.Event()
        self._leader_since: float | None = None
        self._check_servers_at: float | None = None

    def restore(self, snapshot: Snapshot) -> None:
        """Restart every timer in full."""
        self._leader_since = self._core.clock.monotonic()
        for session in values(snapshot.rows(SESSIONS)):
            self._start_session(session)
        for delay in values(snapshot.rows(LOCK_DELAYS)):
            self._start_delay(delay)

    def stop(self) -> None:
        """Discard the timers."""
        self._leader_since = self._check_servers_at = None
        self._ttls.clear()
        self._delays.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Start and remove timers."""
        for change in changes.changes:
            if change.table == SESSIONS.name:
                if change.after is None:
                    self._ttls.remove(change.key)
                else:
                    self._start_session(change.after)
            elif change.table == LOCK_DELAYS.name and change.after is not None:
                self._start_delay(change.after)

    def renew(self, session: Session) -> bool:
        """Restart a session's TTL, or return False if it has expired.

        The caller must have confirmed leadership after the request arrived. Raises NotLeaderError.
        """
        if self._leader_since is None:
            raise NotLeaderError("this server is not the leader yet", leader_address="")
        if not session.ttl_ns:
            return True
        name, now = (session.namespace, session.id), self._core.clock.monotonic()
        deadline = self._ttls.get(name)
        if deadline is None or deadline <= now:
            return False
        self._ttls.set(name, now + TTL_MULTIPLIER * session.ttl_ns / 1e9)
        return True

    async def run(self) -> None:
        """Propose what is due, until canceled."""
        while True:
            self._changed.clear()
            await self._end_due()
            times = (self._ttls.earliest(), self._delays.earliest(), self._check_servers_at)
            wake_at = min((deadline for deadline in times if deadline is not None), default=None)
            wait_s = None if wake_at is None else wake_at - self._core.clock.monotonic()
            await wait_at_most(self._changed, wait_s)

    async def _end_due(self) -> None:
        now = self._core.clock.monotonic()
        if self._check_servers_at is not None and self._check_servers_at <= now:
            self._check_servers(now)
        if expired := self._ttls.take_due(now):
            for namespace, session_id in expired:
                log.info("session expired", namespace=namespace, session=session_id)
            await self._commit(SessionInvalidate(sessions=expired))
        if delays := self._delays.take_due(now):
            await self._commit(LockDelayEnd(delays=delays))

    @counted
    async def _commit(self, command: Command) -> None:
        """Propose an idempotent command until it is applied or this term ends."""
        while True:
            try:
                await self._core.propose(command)
            except NomadError as error:
                log.warning("failed to end sessions or lock delays", error=error.message)
                await asyncio.sleep(RETRY_S)
            else:
                return

    def _check_servers(self, now: float) -> None:
        """Expire the sessions of servers that were removed or stopped responding.

        Clients need no timer here, because their status is in the state.
        """
        core = self._core
        server_sessions = select(core.snapshot().rows(SESSIONS), "on_server", True)
        self._check_servers_at = now + SERVER_SILENCE_S / 4 if server_sessions else None
        members = {peer.id for peer, _ in core.raft.peers()}
        for session in server_sessions:
            if session.node_id == core.settings.id:
                continue
            progress = core.raft.progress(session.node_id)
            silent_s = now - (self._leader_since or 0.0) if progress is None else progress[1]
            failed = NODE_CHECK in session.all_checks and silent_s > SERVER_SILENCE_S
            if failed or session.node_id not in members:
                self._ttls.set((session.namespace, session.id), now)

    def _start_session(self, session: Session) -> None:
        now = self._core.clock.monotonic()
        if session.ttl_ns:
            deadline = now + TTL_MULTIPLIER * session.ttl_ns / 1e9
            self._ttls.set((session.namespace, session.id), deadline)
        if session.on_server and self._check_servers_at is None:
            self._check_servers_at = now + SERVER_SILENCE_S / 4
        self._changed.set()

    def _start_delay(self, delay: LockDelay) -> None:
        deadline = self._core.clock.monotonic() + min(delay.delay_ns, MAX_LOCK_DELAY_NS) / 1e9
        self._delays.set((delay.namespace, delay.key, delay.index), deadline)
        self._changed.set()
