"""A stand-in for the lease watchdogs, which belong to the host and outlive its agent."""

import asyncio
from collections.abc import Container

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.fencing.base import Deadline
from nomadpy.runtime.clock import Clock
from nomadpy.simulator.real_agents.scripted_tasks import ScriptedDriver

_POLL_S = 0.25


class SimWatchdogs:
    """See Watchdogs. As the worst case, tasks keep running until SIGKILL."""

    def __init__(self, driver: ScriptedDriver, clock: Clock) -> None:
        self._driver, self._clock = driver, clock
        self._deadlines: dict[str, Deadline] = {}

    def deadline(self, alloc_id: str) -> Deadline | None:
        """See Watchdogs."""
        return self._deadlines.get(alloc_id)

    async def arm(self, alloc_id: str, deadline: Deadline) -> None:
        """See Watchdogs."""
        if alloc_id not in self._deadlines:
            asyncio.get_running_loop().call_soon(self._poll, alloc_id)
        self._deadlines[alloc_id] = deadline

    def covers(self, alloc_id: str, task: str, attempt: int) -> bool:  # noqa: ARG002
        """See Watchdogs."""
        return True

    def disarm(self, alloc_id: str) -> None:
        """See Watchdogs."""
        self._deadlines.pop(alloc_id, None)

    def retire(self, keep: Container[str]) -> None:
        """See Watchdogs."""
        running = {process.config.alloc_id for process in self._driver.running()}
        for alloc_id in list(self._deadlines):
            if alloc_id not in keep and alloc_id not in running:
                self.disarm(alloc_id)

    def _poll(self, alloc_id: str) -> None:
        if (deadline := self._deadlines.get(alloc_id)) is None:
            return
        if self._clock.monotonic() >= deadline.kill_s:
            for process in self._driver.running():
                if process.config.alloc_id == alloc_id:
                    process.end(ExitResult(exit_code=137, signal=9, interrupted=True))
        asyncio.get_running_loop().call_later(_POLL_S, self._poll, alloc_id)
