"""When a task runs relative to the main tasks of its group."""

from nomadpy.models.base import Wire

START_AFTER = "nomadpy_start_after"
"""The task meta key that lists the earlier prestart tasks that a prestart task waits for, as main tasks do."""
STARTUP_CHECK = "nomadpy_startup_check"
"""The task meta key that names the check which must pass once before the task's other checks run."""


class TaskLifecycle(Wire, frozen=True, kw_only=True):
    hook: str = ""
    sidecar: bool = False
