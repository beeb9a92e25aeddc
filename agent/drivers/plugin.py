"""The base class for third-party task drivers.

A package registers its driver as an entry point in the `nomadpy.drivers` group, and jobs use the entry point's name
as their `driver`. One instance serves all tasks on the node. Methods run in the agent's event loop, so move
blocking calls to a thread with `asyncio.to_thread`. Optional interfaces, such as file system isolation, are in
agent/drivers/base.py.
"""

import abc
from collections.abc import AsyncIterator
from typing import Any

from nomadpy.agent.drivers.base import (
    DriverError,
    DriverFingerprint,
    ExecInput,
    ExecOutput,
    ExitResult,
    Started,
    TaskConfig,
    TaskHandle,
)
from nomadpy.models.nodes.stats import ResourceUsage


class TaskDriver(abc.ABC):
    """A task driver. Subclasses implement `start`, `recover`, `wait` and `stop`; the other methods have defaults."""

    def __init__(self, name: str, config: dict[str, Any]) -> None:
        """name: the entry point's name. config: the contents of `plugin "NAME" { config { } }`; raise ValueError if invalid."""
        self.name = name
        self.config = config

    @abc.abstractmethod
    async def start(self, task: TaskConfig) -> Started:
        """Start a task. `Started.handle.state` is persisted, and holds the JSON values that `recover` needs.

        On failure, leave nothing behind and raise DriverError, with `recoverable=True` if a retry may succeed.
        """

    @abc.abstractmethod
    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """Reattach to a task that an earlier agent process started. Raise TaskNotFoundError if it is gone.

        `handle.state` is empty when that process died during the start.
        """

    @abc.abstractmethod
    async def wait(self, task_id: str) -> ExitResult:
        """Wait for the task to exit. Cancellation must not affect the task."""

    @abc.abstractmethod
    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """Send `signal` ("" for the task's default), force-kill the task after timeout_s, and wait for it to exit."""

    async def fingerprint(self) -> DriverFingerprint:
        """Report whether tasks can run on this host. Called every minute."""
        return DriverFingerprint(detected=True, healthy=True, description="Healthy")

    def validate(self, config: dict[str, Any]) -> list[str]:  # noqa: ARG002
        """Return a message for each error in a task's config."""
        return []

    async def signal(self, task_id: str, signal: str) -> None:  # noqa: ARG002
        """Send a signal by name."""
        raise DriverError(f"driver {self.name!r} does not support signals")

    async def destroy(self, task_id: str) -> None:  # noqa: B027
        """Remove an exited task and its state. Keep its logs."""

    async def stats(self, task_id: str) -> ResourceUsage:  # noqa: ARG002
        """Return the task's resource usage."""
        return ResourceUsage()

    def exec(
        self,
        task_id: str,  # noqa: ARG002
        command: list[str],  # noqa: ARG002
        *,
        tty: bool,  # noqa: ARG002
        inputs: AsyncIterator[ExecInput],  # noqa: ARG002
    ) -> AsyncIterator[ExecOutput]:
        """Run a command inside the task's environment; the last output has the channel `exit`."""
        raise DriverError(f"driver {self.name!r} does not support running commands in tasks")

    async def close(self) -> None:  # noqa: B027
        """Release resources when the agent exits. Tasks keep running."""
