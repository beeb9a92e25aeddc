"""Refuse tasks with blocks that no hook handles.

Such a block fails the task with a clear event: a task that runs without its template or secret would be worse.
"""

from __future__ import annotations

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook


class UnsupportedBlocks(TaskHook):
    """The first hook, so that nothing is prepared in vain."""

    name = "unsupported"

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        task = subject.task
        asked = {"vault": task.vault}
        for name, block in asked.items():
            if block:
                raise SetupError(
                    f"task {task.name!r} has a {name} block, which this client does not support"
                )
        return Prepared()
