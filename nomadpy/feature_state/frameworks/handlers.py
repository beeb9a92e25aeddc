"""Apply commands for frameworks and executors."""

from nomadpy.feature_state.frameworks import framework_tasks, frameworks
from nomadpy.feature_state.frameworks.commands import (
    ExecutorLaunch,
    ExecutorReport,
    FrameworkAcknowledge,
    FrameworkDelete,
    FrameworkKill,
    FrameworkRoleDelete,
    FrameworkRoleUpsert,
    FrameworkUpsert,
)
from nomadpy.state.engine.transaction import Transaction


def apply_framework_upsert(tx: Transaction, c: FrameworkUpsert) -> None:
    frameworks.upsert(tx, c.framework)


def apply_framework_delete(tx: Transaction, c: FrameworkDelete) -> None:
    frameworks.delete(tx, c.key, c.reason)


def apply_framework_role_upsert(tx: Transaction, c: FrameworkRoleUpsert) -> None:
    frameworks.upsert_role(tx, c.role)


def apply_framework_role_delete(tx: Transaction, c: FrameworkRoleDelete) -> None:
    frameworks.delete_role(tx, c.name)


def apply_framework_kill(tx: Transaction, c: FrameworkKill) -> None:
    framework_tasks.kill(tx, c.key, c.task_id)


def apply_framework_acknowledge(tx: Transaction, c: FrameworkAcknowledge) -> None:
    framework_tasks.acknowledge(tx, c.key, c.sequences)


def apply_executor_launch(tx: Transaction, c: ExecutorLaunch) -> None:
    framework_tasks.launch_in_executor(tx, c.key, c.executor_id, c.tasks)


def apply_executor_report(tx: Transaction, c: ExecutorReport) -> None:
    framework_tasks.report(tx, c.key, c.status)
