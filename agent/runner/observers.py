"""The interface for components that follow tasks from outside: usage, traces and the memory guard."""

from collections.abc import Awaitable, Callable
from typing import Protocol, runtime_checkable

import msgspec

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.runner.task_machine import Phase, TaskRecord
from nomadpy.agent.runner.task_messages import Event
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.stats import TaskResourceUsage


class TaskChange(msgspec.Struct, frozen=True, kw_only=True):
    """One event that a task's state machine handled, with its phase and record before and after.

    `cgroups` and `stats` query the driver. They return [] and None if it has nothing to report.
    """

    alloc: Allocation
    task: Task
    event: Event
    phase_before: Phase
    phase: Phase
    before: TaskRecord
    record: TaskRecord
    cgroups: Callable[[], list[str]]
    stats: Callable[[], Awaitable[TaskResourceUsage | None]]


class TaskObserver(Protocol):
    """Follows every task on the node."""

    def task_changed(self, change: TaskChange) -> None:
        """Called before the resulting instructions run, so an exited task's cgroup may still exist.

        Must return immediately.
        """
        ...


@runtime_checkable
class ExplainsExits(Protocol):
    """An observer that can know more about an exit than the driver does."""

    async def explain_exit(self, alloc_id: str, name: str, result: ExitResult) -> ExitResult:
        """Return the result to record for the task with this name."""
        ...
