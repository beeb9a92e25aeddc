"""Hold a task back while one of its volumes has a conflict, and tell the guard which tasks use volumes."""

from __future__ import annotations

import asyncio
import contextlib

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.task_env import group_of
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.runtime.errors import NomadError

RETRY_S = 2.0


class VolumeConflictHook(TaskHook):
    """It waits instead of failing, so that the task starts as soon as the conflict ends, whatever its restart policy."""

    name = "volume-conflicts"

    def __init__(self, guard: VolumeGuard) -> None:
        self._guard = guard

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        if not group_of(subject.alloc).volumes:
            return Prepared()
        self._guard.tasks.discard(subject)
        reported = ""
        while obstacle := await self._obstacle(subject):
            if obstacle != reported:
                subject.say(f"Not starting: {obstacle}")
                reported = obstacle
            await asyncio.sleep(RETRY_S)
        self._guard.tasks.add(subject)
        await self._record_writers(subject)
        return Prepared()

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        if group_of(subject.alloc).volumes:
            self._guard.tasks.add(subject)
        return Prepared()

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if subject in self._guard.tasks:
            self._guard.tasks.discard(subject)
            await self._record_writers(subject)

    async def _obstacle(self, subject: HookedTask) -> str:
        for volume in self._guard.volumes_of(subject):
            try:
                await self._guard.check(volume)
            except NomadError as error:
                if error.code == "volume-conflict":
                    return error.message
                return f'the servers have not confirmed that volume "{volume.name}" is current'
            except OSError as error:
                raise SetupError(f"volume {volume.name!r}: {error}", recoverable=True) from error
        return ""

    async def _record_writers(self, subject: HookedTask) -> None:
        for volume in self._guard.volumes_of(subject):
            # A missing directory keeps its record, and makes the volume unavailable.
            with contextlib.suppress(OSError):
                await self._guard.look(volume)
