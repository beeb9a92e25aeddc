"""Commands for frameworks and their tasks."""

import msgspec

from nomadpy.models.frameworks.framework import Framework, FrameworkKey, FrameworkRole, TaskStatus


class FrameworkUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=67):
    """Register a framework, or replace its settings."""

    framework: Framework


class FrameworkDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=68):
    """Remove a framework and stop its tasks. reason: shown on their allocations."""

    key: FrameworkKey
    reason: str


class FrameworkRoleUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=69):
    """Create or update a framework role."""

    role: FrameworkRole


class FrameworkRoleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=70):
    """Remove a role."""

    name: str


class FrameworkKill(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=71):
    """Stop a framework's task."""

    key: FrameworkKey
    task_id: str


class FrameworkAcknowledge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=72):
    """Discard acknowledged updates. `sequences` maps each task ID to its newest acknowledged update."""

    key: FrameworkKey
    sequences: dict[str, int]


class ExecutorLaunch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=73):
    """Send tasks to an executor. `tasks` maps their IDs to their data."""

    key: FrameworkKey
    executor_id: str
    tasks: dict[str, str]


class ExecutorReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=74):
    """Record an executor's status update for one of its tasks."""

    key: FrameworkKey
    status: TaskStatus
