"""Serve the HTTP API on a Unix socket in each task's `secrets` directory, for use with its workload identity."""

from typing import Protocol

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook

SOCKET = "api.sock"
"""The socket name that Nomad has used since version 1.5."""


class TaskSockets(Protocol):
    """Opens and closes Task API sockets."""

    async def open(self, folder: str, name: str) -> None:
        """Serve on a socket in this directory, unless it is already open. Raises OSError."""
        ...

    def close(self, folder: str) -> None:
        """Close the directory's socket. Idempotent."""
        ...


class TaskApiHook(TaskHook):
    """Keeps the socket open from before the task starts until it exits, and reopens it after an agent restart."""

    name = "task-api"

    def __init__(self, sockets: TaskSockets) -> None:
        self._sockets = sockets

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        try:
            await self._sockets.open(subject.paths.secrets, SOCKET)
        except OSError as cause:
            raise SetupError(
                f"cannot serve the Task API in {subject.paths.secrets}: {cause.strerror or cause}",
                recoverable=True,
            ) from cause
        return Prepared()

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        await self.prepare(subject, state)

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        self._sockets.close(subject.paths.secrets)
