"""Hold a task back while one of its volumes has a conflict, and tell the guard which tasks use volumes."""

import asyncio
import contextlib

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.task_env import group_of
from nomadpy.agent.volumes.conflicts.guard import VolumeConflictError, VolumeGuard
from nomadpy.models.allocations.task_failure import VOLUME_CONFLICT_DETAIL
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
        await self._wait_for_volumes(subject)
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

    async def _wait_for_volumes(self, subject: HookedTask) -> None:
        reported = ""
        while True:
            details = {}
            try:
                for volume in self._guard.volumes_of(subject):
                    await self._guard.check(volume)
            except VolumeConflictError as error:
                message = f"Not starting: {error.message}"
                details[VOLUME_CONFLICT_DETAIL] = error.message
            except NomadError:
                message = "Waiting for the servers to confirm that its volumes are current"
            except OSError as error:
                raise SetupError(f"cannot check its volumes: {error}", recoverable=True) from error
            else:
                break
            if message != reported:
                subject.say(message, details=details)
                reported = message
            await asyncio.sleep(RETRY_S)
        if reported:
            subject.say("Its volumes are current")

    async def _record_writers(self, subject: HookedTask) -> None:
        for volume in self._guard.volumes_of(subject):
            # A missing directory keeps its record, and makes the volume unavailable.
            with contextlib.suppress(OSError):
                await self._guard.look(volume)
