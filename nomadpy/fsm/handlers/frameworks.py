"""Apply commands for frameworks and executors."""

from __future__ import annotations

from nomadpy.fsm import commands
from nomadpy.fsm.handlers import Handlers
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import framework_tasks, frameworks


def _framework_upsert(tx: Transaction, c: commands.FrameworkUpsert) -> None:
    frameworks.upsert(tx, c.framework)


def _framework_delete(tx: Transaction, c: commands.FrameworkDelete) -> None:
    frameworks.delete(tx, c.key, c.reason)


def _framework_role_upsert(tx: Transaction, c: commands.FrameworkRoleUpsert) -> None:
    frameworks.upsert_role(tx, c.role)


def _framework_role_delete(tx: Transaction, c: commands.FrameworkRoleDelete) -> None:
    frameworks.delete_role(tx, c.name)


def _framework_kill(tx: Transaction, c: commands.FrameworkKill) -> None:
    framework_tasks.kill(tx, c.key, c.task_id)


def _framework_acknowledge(tx: Transaction, c: commands.FrameworkAcknowledge) -> None:
    framework_tasks.acknowledge(tx, c.key, c.sequences)


def _executor_launch(tx: Transaction, c: commands.ExecutorLaunch) -> None:
    framework_tasks.launch_in_executor(tx, c.key, c.executor_id, c.tasks)


def _executor_report(tx: Transaction, c: commands.ExecutorReport) -> None:
    framework_tasks.report(tx, c.key, c.status)


HANDLERS: Handlers = {
    commands.FrameworkUpsert: _framework_upsert,
    commands.FrameworkDelete: _framework_delete,
    commands.FrameworkRoleUpsert: _framework_role_upsert,
    commands.FrameworkRoleDelete: _framework_role_delete,
    commands.FrameworkKill: _framework_kill,
    commands.FrameworkAcknowledge: _framework_acknowledge,
    commands.ExecutorLaunch: _executor_launch,
    commands.ExecutorReport: _executor_report,
}
