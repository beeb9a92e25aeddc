"""Manage framework and executor streams: resend updates until acknowledged, and remove disconnected
frameworks.

Anything that needs guaranteed delivery is read from the state, so a new stream or leader sends
it again.
"""

import asyncio

from nomadpy.feature_state.frameworks.commands import FrameworkDelete
from nomadpy.feature_state.frameworks.framework_tasks import (
    framework_tasks_of_alloc,
    unacknowledged_tasks,
)
from nomadpy.feature_state.frameworks.schema import FRAMEWORK_TASKS
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.frameworks.framework import FrameworkKey, FrameworkTask
from nomadpy.models.frameworks.framework_api import FrameworkEvent
from nomadpy.models.nodes.node import Node
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.capacity.readiness import draining
from nomadpy.scheduler.capacity.reservations import owner_of
from nomadpy.server.integrations.frameworks.event_queue import Outbox
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import FRAMEWORKS, NODES

log = logs.get(__name__)

RESEND_S = 30.0
LOOK_S = 1.0
ELECTION_GRACE_S = 30.0
"""Added to failover timeouts by a new leader: a framework needs time to learn that its stream is dead."""
_REPLACED = "this subscription was replaced by another process"


class Sessions(Duty):
    """This leader's open streams: `frameworks` by key, and `executors` by allocation ID."""

    name = "framework-sessions"
    tables = (FRAMEWORKS.name, FRAMEWORK_TASKS.name, NODES.name)

    def __init__(self, core: Core) -> None:
        self._core = core
        self.frameworks: dict[FrameworkKey, Outbox] = {}
        self.executors: dict[str, Outbox] = {}
        self._absent_since_s: dict[FrameworkKey, float] = {}
        self._registered = asyncio.Event()

    def subscribe(self, key: FrameworkKey) -> Outbox:
        """Open a framework's stream, replacing any previous one."""
        if key in self.frameworks:
            self.frameworks[key].close(_REPLACED)
        outbox = self.frameworks[key] = Outbox()
        self._absent_since_s.pop(key, None)
        self._resend(key, self._core.store.index)
        return outbox

    def unsubscribe(self, key: FrameworkKey, outbox: Outbox) -> bool:
        """Start the failover timeout. Return False if the stream was already closed or replaced."""
        if self.frameworks.get(key) is not outbox:
            return False
        del self.frameworks[key]
        self._absent_since_s[key] = self._core.clock.monotonic()
        return True

    def subscribe_executor(self, alloc_id: str) -> Outbox:
        """Open an executor's stream, and resend its outstanding launches and kills."""
        if alloc_id in self.executors:
            self.executors[alloc_id].close(_REPLACED)
        outbox = self.executors[alloc_id] = Outbox()
        tasks = framework_tasks_of_alloc(self._core.snapshot(), alloc_id)
        for task in sorted(tasks, key=lambda task: task.status.sequence):
            self._instruct(task)
        return outbox

    def unsubscribe_executor(self, alloc_id: str, outbox: Outbox) -> None:
        """Remove an executor's closed stream."""
        if self.executors.get(alloc_id) is outbox:
            del self.executors[alloc_id]

    def send_event(self, key: FrameworkKey, event: FrameworkEvent) -> None:
        """Send an event if the framework is connected."""
        if key in self.frameworks:
            self.frameworks[key].put(event)

    def restore(self, snapshot: Snapshot) -> None:
        """Restart every failover timeout."""
        since_s = self._core.clock.monotonic() + ELECTION_GRACE_S
        self._absent_since_s = {
            (framework.namespace, framework.id): since_s for framework in snapshot.frameworks()
        }

    def stop(self) -> None:
        """Close all streams, so that their readers resubscribe with the next leader."""
        for streams in (self.frameworks, self.executors):
            for outbox in streams.values():
                outbox.close()
            streams.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Forward relevant changes to frameworks and executors."""
        if not (self.frameworks or self._absent_since_s or changes.command == "FrameworkUpsert"):
            return
        for change in changes.changes:
            if change.table == FRAMEWORKS.name:
                self._framework_changed(change)
            elif change.table == FRAMEWORK_TASKS.name:
                if change.after is not None and change.after.status.sequence == changes.index:
                    self._task_changed(change.after)
            elif change.table == NODES.name and change.before is not None:
                self._node_changed(change.before, change.after)

    async def run(self) -> None:
        """Repeat updates and watch failover timeouts, while there are frameworks."""
        clock = self._core.clock
        resent_s, index = clock.monotonic(), 0
        while True:
            if not self.frameworks and not self._absent_since_s:
                self._registered.clear()
                await self._registered.wait()
            await asyncio.sleep(LOOK_S)
            if clock.monotonic() - resent_s >= RESEND_S:
                for key, outbox in self.frameworks.items():
                    if not outbox.waiting:
                        self._resend(key, index)
                resent_s, index = clock.monotonic(), self._core.store.index
            try:
                await self._remove_absent()
            except NomadError as error:
                log.warning("failed to remove disconnected framework", error=error.message)

    @counted
    async def _remove_absent(self) -> None:
        for key in list(self._absent_since_s):
            framework, now_s = self._core.snapshot().framework(*key), self._core.clock.monotonic()
            absent_s = now_s - self._absent_since_s.get(key, now_s)
            if framework is not None and absent_s * 1e9 >= framework.failover_timeout:
                reason = "its framework did not reconnect within the failover timeout"
                await self._core.propose(FrameworkDelete(key=key, reason=reason))
                log.warning("removed disconnected framework", namespace=key[0], framework=key[1])

    def _resend(self, key: FrameworkKey, index: int) -> None:
        """Repeat the updates of tasks that have an unacknowledged one from `index` or before."""
        for task in unacknowledged_tasks(self._core.snapshot(), key):
            if task.unacknowledged[0].sequence <= index:
                for status in task.unacknowledged:
                    self.send_event(key, FrameworkEvent(type="UPDATE", status=status))

    def _framework_changed(self, change: Change) -> None:
        if change.after is None:
            self._absent_since_s.pop(change.key, None)
            if change.key in self.frameworks:
                self.frameworks.pop(change.key).close("the framework was torn down")
        elif change.key not in self.frameworks:
            self._absent_since_s[change.key] = self._core.clock.monotonic()
            self._registered.set()

    def _task_changed(self, task: FrameworkTask) -> None:
        status = task.status
        self.send_event(task.framework, FrameworkEvent(type="UPDATE", status=status))
        self._instruct(task)
        if task.executor and status.state in ("failed", "lost"):
            event = FrameworkEvent(
                type="FAILURE",
                executor_id=status.task_id,
                node_id=status.node_id,
                message=status.message,
            )
            self.send_event(task.framework, event)

    def _instruct(self, task: FrameworkTask) -> None:
        status = task.status
        outbox = self.executors.get(status.alloc_id)
        if outbox is None or not status.executor_id:
            return
        if status.state == "staging":
            outbox.put(FrameworkEvent(type="LAUNCH", task_id=status.task_id, data=task.data))
        elif status.state == "killing":
            outbox.put(FrameworkEvent(type="KILL", task_id=status.task_id))

    def _node_changed(self, before: Node, after: Node | None) -> None:
        if after is None or (after.status == "down" and before.status != "down"):
            event = FrameworkEvent(type="FAILURE", node_id=before.id, message="the node is down")
        elif draining(after) and not draining(before):
            event = FrameworkEvent(type="DRAIN", node_id=before.id)
        else:
            return
        allocs = self._core.snapshot().allocs_by_node(before.id)
        for key in sorted({owner_of(alloc) for alloc in allocs if not client_terminal(alloc)}):
            self.send_event(key, event)
