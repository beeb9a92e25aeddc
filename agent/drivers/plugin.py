"""The base class for third-party task drivers.

A package registers its driver as an entry point in the `nomadpy.drivers` group, and jobs use the entry point's name
as their `driver`. One instance serves all tasks on the node. Methods run in the agent's event loop, so move
blocking calls to a thread with `asyncio.to_thread`. Optional interfaces, such as file system isolation, are in
agent/drivers/base.py.
"""

from __future__ import annotations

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
from nomadpy.models.stats import ResourceUsage


class TaskDriver(abc.ABC):
    """A task driver. Subclasses implement `start`, `recover`, `wait` and `stop`; the other methods have defaults."""

    def __init__(self, name: str, config: dict[str, Any]) -> None:
        """name: of the entry point. config: what stands in `plugin "NAME" { config { } }`; raise ValueError for a fault."""
        self.name = name
        self.config = config

    @abc.abstractmethod
    async def start(self, task: TaskConfig) -> Started:
        """Start a task. `Started.handle.state` is stored: JSON values by which `recover` finds the task.

        Raise DriverError when it cannot be started, with `recoverable=True` when another try may help; leave nothing behind.
        """

    @abc.abstractmethod
    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """Take up a task that an earlier agent process started. Raise TaskNotFoundError when it is gone.

        `handle.state` is empty when that process died during the start.
        """

    @abc.abstractmethod
    async def wait(self, task_id: str) -> ExitResult:
        """Return when the task has ended, at once if it has. Being cancelled must not touch the task."""

    @abc.abstractmethod
    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """Ask the task to end with `signal` ("" for what suits it), end it by force after timeout_s, return when it has ended."""

    async def fingerprint(self) -> DriverFingerprint:
        """Whether tasks can run on this host now; asked for every minute."""
        return DriverFingerprint(detected=True, healthy=True, description="Healthy")

    def validate(self, config: dict[str, Any]) -> list[str]:  # noqa: ARG002
        """Every fault of a task's config, as sentences."""
        return []

    async def signal(self, task_id: str, signal: str) -> None:  # noqa: ARG002
        """Send a signal by name."""
        raise DriverError(f"driver {self.name!r} does not support signals")

    async def destroy(self, task_id: str) -> None:  # noqa: B027
        """Forget an ended task, and remove what is kept of it; its logs stay."""

    async def stats(self, task_id: str) -> ResourceUsage:  # noqa: ARG002
        """What the task uses."""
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
        """The agent ends: release what it holds. Tasks go on."""
