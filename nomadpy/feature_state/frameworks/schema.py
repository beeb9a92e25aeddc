"""Declare the tables of Mesos frameworks."""

from nomadpy.models.frameworks.framework import FrameworkTask
from nomadpy.state.engine.table import TableSpec

TaskKey = tuple[str, str, str]
"""Namespace, framework id, task id."""
FRAMEWORK_TASKS: TableSpec[TaskKey, FrameworkTask] = TableSpec(
    "framework_tasks",
    key_type=TaskKey,
    row_type=FrameworkTask,
    indexes={
        "framework": lambda task: task.framework,
        "live_alloc": lambda task: None if task.ended else task.status.alloc_id,
        "unacknowledged": lambda task: task.framework if task.unacknowledged else None,
    },
)
