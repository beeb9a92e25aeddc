"""Commands for frameworks and their tasks."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.frameworks.framework import Framework, FrameworkKey, FrameworkRole, TaskStatus


class FrameworkUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=67):
    """Register a framework, or replace its settings."""

    framework: Framework


class FrameworkDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=68):
    """Remove a framework and stop its tasks. reason: shown on their allocations."""

    key: FrameworkKey
    reason: str


class FrameworkRoleUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=69):
    """Create or update a framework role."""

    role: FrameworkRole


class FrameworkRoleDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=70):
    """Remove a role."""

    name: str


class FrameworkKill(Command, frozen=True, kw_only=True, omit_defaults=True, tag=71):
    """Stop a framework's task."""

    key: FrameworkKey
    task_id: str


class FrameworkAcknowledge(Command, frozen=True, kw_only=True, omit_defaults=True, tag=72):
    """Discard acknowledged updates. `sequences` maps each task ID to its newest acknowledged update."""

    key: FrameworkKey
    sequences: dict[str, int]


class ExecutorLaunch(Command, frozen=True, kw_only=True, omit_defaults=True, tag=73):
    """Send tasks to an executor. `tasks` maps their IDs to their data."""

    key: FrameworkKey
    executor_id: str
    tasks: dict[str, str]


class ExecutorReport(Command, frozen=True, kw_only=True, omit_defaults=True, tag=74):
    """Record an executor's status update for one of its tasks."""

    key: FrameworkKey
    status: TaskStatus
