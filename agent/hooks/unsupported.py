"""Reject tasks with blocks that no hook handles.

Failing with a clear event is better than running a task without its template or secret.
"""

from __future__ import annotations

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook


class UnsupportedBlocks(TaskHook):
    """Runs first, so that nothing is prepared for a task that cannot start."""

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
