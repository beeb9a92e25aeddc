"""When a task runs relative to the main tasks of its group."""

from __future__ import annotations

from nomadpy.models.base import Wire

START_AFTER = "nomadpy_start_after"
"""In the meta of a prestart task: names of earlier prestart tasks that it waits for, as main tasks do."""


class TaskLifecycle(Wire, frozen=True, kw_only=True):
    hook: str = ""
    sidecar: bool = False
