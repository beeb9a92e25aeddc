"""Hold the lease of one allocation: renew it, allow starts only under it, and stop the allocation when it ends."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Protocol

from nomadpy.agent.fencing.base import Deadline
from nomadpy.agent.hooks.base import HookedAlloc
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.calls import LeaseReply
from nomadpy.models.jobs.task import Task
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

log = logs.get(__name__)

_EXPIRED = "The allocation's lease expired: the client could not reach the servers within stop_on_client_after"
_REVOKED = "Servers revoked the allocation's lease"
_NOT_ENFORCED = (
    "The lease watchdog cannot find this allocation's processes, so only a working agent can stop "
    "them. Servers will not consider it fenced"
)
_RENEWALS_PER_LEASE = 10
_MAX_INTERVAL_S = 10.0
_RETRY_S = 0.5

Renew = Callable[[str, float, bool], Awaitable[LeaseReply]]
"""Sends a LeaseRequest, given its alloc_id, stops_within_s and enforced."""


class _Runner(HookedAlloc, Protocol):
    """What a lease uses of its AllocRunner."""

    tasks: dict[str, TaskRunner]
    restored: asyncio.Event

    def definitions(self) -> list[Task]: ...
    def fence(self, reason: str) -> None: ...


class AllocLease:
    """One allocation's lease. It does nothing while the group has no `stop_on_client_after`."""

    def __init__(self, context: RunnerContext, runner: _Runner, renew: Renew | None) -> None:
        self._context, self._runner, self._renew = context, runner, renew
        self._watchdogs = context.watchdogs
        self._id = runner.alloc.id
        self._deadline: Deadline | None = None
        self._granted = False
        self._changes = ChangeNotifier()
        self._announced: set[str] = set()

    @property
    def allows_start(self) -> bool:
        """Whether a task may start now."""
        return self._duration_s() is None or (self._granted and self._remaining_s() > 0)

    async def wait(self) -> None:
        """Wait until a task may start."""
        while not self.allows_start:
            await self._changes.upcoming.wait()

    async def run(self) -> None:
        """Renew the lease until it ends or this is canceled. The watchdog stays armed."""
        if self._watchdogs is not None:
            self._deadline = self._watchdogs.deadline(self._id)
        while True:
            updated = self._runner.updates.upcoming
            duration_s = self._duration_s()
            if duration_s is None:
                self._release()
                await updated.wait()
                continue
            if reason := await self._attempt(duration_s):
                log.warning("lease ended; stopping allocation", alloc_id=self._id, reason=reason)
                self._granted = False
                # A task that the watchdog has already killed gets no Killing event.
                self._announce(reason)
                self._runner.fence(reason)
                return

    async def _attempt(self, duration_s: float) -> str:
        """Try one renewal and wait until the next is due. Returns why the allocation must stop, or ""."""
        pause_s = _RETRY_S
        try:
            await self._cover_running_tasks(duration_s)
            if self._remaining_s() <= 0:
                return _EXPIRED
            deadline = self._deadline_after(duration_s)
            reply = await self._request(duration_s)
            if self._remaining_s() <= 0:
                return _EXPIRED
            if reply.granted:
                await self._arm(deadline)
                self._granted = True
                self._changes.beat()
                pause_s = min(duration_s / _RENEWALS_PER_LEASE, _MAX_INTERVAL_S)
            elif reply.waiting_for:
                self._announce(f"Waiting for {reply.waiting_for}")
            else:
                return _REVOKED
        except (NomadError, TimeoutError) as error:
            log.debug("failed to renew lease", alloc_id=self._id, error=str(error))
        except OSError as error:
            self._announce(f"Failed to start the lease watchdog; retrying: {error}")
        await asyncio.sleep(min(pause_s, self._remaining_s()))
        return _EXPIRED if self._remaining_s() <= 0 else ""

    async def _cover_running_tasks(self, duration_s: float) -> None:
        """Servers rely on the watchdog once they receive a request, even if their reply is lost."""
        if self._deadline is None:
            await self._runner.restored.wait()
            # These tasks predate the setting, or an agent upgrade.
            if any(task.may_have_workload for task in self._runner.tasks.values()):
                self._deadline = self._deadline_after(duration_s)
        if self._deadline is not None:
            await self._arm(self._deadline)

    async def _request(self, duration_s: float) -> LeaseReply:
        assert self._renew is not None
        stops_within_s = duration_s + self._grace_s()
        if self._deadline is not None:
            armed_s = self._deadline.kill_s - self._context.clock.monotonic()
            stops_within_s = max(stops_within_s, armed_s)
        async with asyncio.timeout(min(self._remaining_s(), duration_s)):
            return await self._renew(self._id, stops_within_s, self._is_enforced())

    def _is_enforced(self) -> bool:
        if self._watchdogs is None:
            return False
        for name, task in self._runner.tasks.items():
            attempt = task.machine.record.attempt
            if task.is_running and not self._watchdogs.covers(self._id, name, attempt):
                self._announce(_NOT_ENFORCED)
                return False
        return True

    async def _arm(self, deadline: Deadline) -> None:
        if self._watchdogs is not None:
            await self._watchdogs.arm(self._id, deadline)
        self._deadline = deadline

    def _release(self) -> None:
        if self._deadline is not None and self._watchdogs is not None:
            try:
                self._watchdogs.disarm(self._id)
            except OSError as error:
                self._runner.fail(f"Failed to stop the lease watchdog: {error}")
        self._deadline, self._granted = None, False
        self._changes.beat()

    def _announce(self, message: str) -> None:
        if message not in self._announced:
            self._announced.add(message)
            self._runner.say(message)

    def _duration_s(self) -> float | None:
        return None if self._renew is None else lease_s(self._runner.alloc)

    def _grace_s(self) -> float:
        job, tasks = self._runner.alloc.job, self._runner.definitions()
        return max((self._context.kill_timeout_ns(task, job) for task in tasks), default=0) / 1e9

    def _deadline_after(self, duration_s: float) -> Deadline:
        signal_s = self._context.clock.monotonic() + duration_s
        return Deadline(signal_s, signal_s + self._grace_s())

    def _remaining_s(self) -> float:
        if self._deadline is None:
            return math.inf
        # Rounded, so that no wait is shorter than the clock's resolution.
        return round(self._deadline.signal_s - self._context.clock.monotonic(), 3)
