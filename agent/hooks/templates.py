"""Render a task's templates before it starts, and again when their inputs change."""

from nomadpy.agent.hooks.base import (
    AllocHook,
    HookedAlloc,
    HookedTask,
    HookState,
    Prepared,
    TaskHook,
)
from nomadpy.agent.template.task_templates import TaskTemplates, TemplateParts


class AllocTemplatesHook(AllocHook):
    """Clears the template state that is cached for task restarts."""

    name = "templates"

    def __init__(self, parts: TemplateParts) -> None:
        self._parts = parts

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        self._parts.forget(subject.alloc.id)


class TemplatesHook(TaskHook):
    """See agent/template/task_templates.py."""

    name = "templates"

    def __init__(self, parts: TemplateParts) -> None:
        self._parts = parts

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if not subject.task.templates:
            return Prepared()
        templates = TaskTemplates(self._parts, subject, state)
        try:
            return Prepared(chosen_env=await templates.start())
        finally:
            templates.close()

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        if not subject.task.templates:
            return
        templates = TaskTemplates(self._parts, subject, state)
        try:
            await templates.keep()
        finally:
            templates.close()
